"""Lets a runner register while a later migration alters the kinds."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
