"""An application can keep schedules of its own, whose jobs have options such as a lock key."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
