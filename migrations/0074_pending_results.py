"""Jobs that are done, and whose handlers may still return a result."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
