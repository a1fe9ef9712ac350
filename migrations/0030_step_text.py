"""The value of a step as its handler wrote it."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
