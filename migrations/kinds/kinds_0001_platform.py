"""Stand-ins for the master data platform's tables, where they are missing."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
