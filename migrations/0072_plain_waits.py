"""Waits for a shared key that have taken a signal which was addressed to their workflow."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
