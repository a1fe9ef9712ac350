"""Lock keys, limits, fair scheduling, schedules, steps, batches and counts per minute."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
