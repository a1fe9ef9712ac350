"""Runners that cannot record the outcomes of their jobs."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
