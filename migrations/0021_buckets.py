"""The token buckets behind max_rate and max_rate_per_tenant."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
