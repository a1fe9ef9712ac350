"""A claim finds the kinds with a rate without reading the others."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
