"""Adds headers and max_concurrency to the stand-in for webhook endpoints."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
