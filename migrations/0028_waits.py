"""Jobs that wait for other jobs, for signals or for time."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
