"""Marks the schedules that were paused when a copy was cleared."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
