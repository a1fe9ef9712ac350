"""A sweep runs in bounded pieces, and remembers where the next one starts."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
