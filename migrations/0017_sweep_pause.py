"""The shared pause after a slow sweep of the parked jobs."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
