"""Kind settings for SQL hooks, concurrency limits and fair scheduling."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
