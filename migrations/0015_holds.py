"""Lock keys and limits that cancelled jobs keep while their handlers are still running."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
