"""Lets imports of one tenant and type begin in turn."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
