"""The kind settings expires_after and on_death, and the expiry of single jobs."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
