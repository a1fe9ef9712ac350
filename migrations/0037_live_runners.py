"""Finds the live runners without reading the row versions that an old snapshot keeps."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
