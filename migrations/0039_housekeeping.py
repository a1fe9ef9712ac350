"""Housekeeping records its failures, and surveys notice changed triggers."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
