"""Most runs of a frequent schedule add no index entries."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
