"""Lets the tenant policy of schedules follow the tenant that a session acts for."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
