"""Limits that several kinds share, bursts, and cool-downs."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
