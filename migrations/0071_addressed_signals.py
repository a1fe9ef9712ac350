"""Signals that remember the workflow to which they were addressed."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
