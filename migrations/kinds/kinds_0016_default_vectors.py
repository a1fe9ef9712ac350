"""Adds the record that a platform has chosen our default search vectors."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
