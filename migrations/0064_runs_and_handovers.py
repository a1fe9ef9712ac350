"""Runs that keep their lock key, and jobs that have continued in an existing job."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
