"""Longer kind names, and the settings that application code has declared."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
