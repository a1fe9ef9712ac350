"""Lets the jobs that run beside a throttled job show that the provider is not to blame."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
