"""Waits that end early and keep what their run saw, and workflows that continue in a new job."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
