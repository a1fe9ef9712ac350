"""The kind setting warn_after, and the row of an incident."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
