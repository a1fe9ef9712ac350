"""Only the owner reads the notes of floors, because they name lock keys."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
