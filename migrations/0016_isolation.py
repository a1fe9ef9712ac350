"""Tenant isolation for bindings that are loaded with triggers disabled."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
