"""Floors, which let scans of aa_job skip the index entries that an old snapshot keeps."""

from yoyo import step

from jobrunner.schema import apply_migration

steps = [step(apply_migration(__file__))]
