"""Adds an index of frequent schedules, and the record of a backlog of schedules."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
