"""Kinds that redact content which is no secret where a job's key repeats it."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
