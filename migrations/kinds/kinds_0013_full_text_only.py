"""Adds full_text_only to the stand-in for attributes."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
