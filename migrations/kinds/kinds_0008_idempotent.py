"""Marks reindexes, imports and index builds as idempotent."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
