"""Lets the stand-in for attributes accept the platform's data types."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
