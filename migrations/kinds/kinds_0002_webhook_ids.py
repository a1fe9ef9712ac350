"""Keeps the ids of webhooks that are being delivered."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
