"""The kind setting react_to_cancel."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
