"""A claim can keep a worker free for a member of a shared limit."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
