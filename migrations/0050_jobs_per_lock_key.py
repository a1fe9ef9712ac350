"""Adds the kind setting max_running_per_lock_key."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
