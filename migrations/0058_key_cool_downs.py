"""Adds the index of the cool-downs of lock keys."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
