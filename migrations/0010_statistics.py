"""Failures, waiting time and run time per minute, and quarter-hour totals for long periods."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
