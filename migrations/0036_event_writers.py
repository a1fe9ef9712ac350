"""The events of waits name their transaction, so that a scan can skip those that it has seen."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
