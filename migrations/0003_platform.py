"""Stand-ins for the platform's tenants, principals and audit log, where they are missing."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
