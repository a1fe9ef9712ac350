"""The triggers that keep a floor from hiding a job, and the index of parked jobs."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
