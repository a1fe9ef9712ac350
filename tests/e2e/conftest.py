"""Fixtures for the end-to-end tests."""

import os

import pytest

from runnerkit import PATH

PATIENT = """
from jobrunner.worker import fetcher, prefetch, runner

fetcher.UNSTARTED_SECONDS *= 30
runner.HURRY_SECONDS *= 30
runner.RELEASE_SECONDS *= 10
"""


@pytest.fixture
def patient(tmp_path):
    """Return the environment of a runner that a pause of a few seconds does not hurry, and that first runs `code`.

    An ordinary one then releases its prefetched jobs, or exits without having reported its last outcomes.
    """

    def environment(code=""):
        (tmp_path / "sitecustomize.py").write_text(PATIENT + code)
        return {"PYTHONPATH": os.pathsep.join([str(tmp_path), PATH])}

    return environment
