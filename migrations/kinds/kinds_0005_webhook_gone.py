"""Records which webhook endpoints a 410 response disabled."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
