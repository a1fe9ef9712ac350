"""Schedules can be paused, and can avoid overlapping runs."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
