"""Fixtures for the end-to-end tests."""

import os
import sys
from contextlib import contextmanager
from time import monotonic

import pytest

from runnerkit import PATH

LONG_TIMEOUTS = """
from jobrunner.worker.claim import fetcher
from jobrunner.worker.claim import prefetch
from jobrunner.worker import runner

fetcher.UNSTARTED_SECONDS *= 30
runner.HURRY_SECONDS *= 30
runner.RELEASE_SECONDS *= 10
"""


@pytest.fixture
def long_timeouts(tmp_path):
    """Return the environment of a runner that a pause of a few seconds does not hurry, and that first runs `code`.

    An ordinary one then releases its prefetched jobs, or exits without having reported its last outcomes.
    """

    def environment(code=""):
        (tmp_path / "sitecustomize.py").write_text(LONG_TIMEOUTS + code)
        return {"PYTHONPATH": os.pathsep.join([str(tmp_path), PATH])}

    return environment


COUNT_CALLS = """
import mmap, os, sys, threading
import jobrunner.worker.runner  # importing is slow while calls are counted

calls = memoryview(mmap.mmap(os.open(os.environ["CALLS_FILE"], os.O_RDWR), 8)).cast("Q")

def count(frame, event, argument):
    if event in ("call", "c_call"):
        calls[0] += 1

sys.setprofile(count)
threading.setprofile(count)
"""
# An idle runner makes up to 2,000 function calls a second, and one that spins makes over 50,000. Each new connection
# takes about 1,600, so two threads that begin to reconnect with backoff make about 7,000.
CALLS_PER_SECOND = 10_000


class CallCounter:
    """Counts a runner's function calls. Unlike CPU time, the count does not grow on a slower machine."""

    def __init__(self, folder):
        self._file = folder / "calls"
        self._file.write_bytes(bytes(8))
        (folder / "sitecustomize.py").write_text(COUNT_CALLS)
        self.environ = {"PYTHONPATH": os.pathsep.join([str(folder), PATH]), "CALLS_FILE": str(self._file)}

    def _count(self):
        return int.from_bytes(self._file.read_bytes(), sys.byteorder)

    @contextmanager
    def no_spinning(self):
        started_at, before = monotonic(), self._count()
        assert before > 0, "the runner was started without `environ`"
        yield
        assert self._count() - before < CALLS_PER_SECOND * (monotonic() - started_at)


@pytest.fixture
def calls(tmp_path):
    return CallCounter(tmp_path)
