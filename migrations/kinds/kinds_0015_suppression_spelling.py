"""Lets a suppression hold whatever its capitals or white space."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
