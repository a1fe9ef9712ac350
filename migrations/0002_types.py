"""Types. New enum values must be committed before anything uses them."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
