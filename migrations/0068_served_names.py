"""Records the name under which runners serve the database, so that a copy under another name can be noticed."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
