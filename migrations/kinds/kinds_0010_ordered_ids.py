"""Gives new entities of the stand-in time-ordered IDs."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
