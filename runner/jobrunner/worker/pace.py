"""Decides when one worker should take all waiting jobs.

Threads take turns at the GIL. When handlers return within microseconds, the turns cost about as much as the jobs, and
one thread is faster than many. That must end quickly once a handler blocks.
"""

from __future__ import annotations

from math import inf
from typing import Final

SHORT_SECONDS: Final = 100e-6  # a run that takes longer may be waiting for something, which other threads could use
SAMPLE_RUNS: Final = 100
MAX_LONG_RUNS: Final = 5  # in a sample; any run can be long because it lost the GIL or the CPU
CHECK_SECONDS: Final = 0.004  # a blocked handler is noticed by the second check at the latest
MIN_CHECK_RUNS: Final = 40  # as many as short runs make between two checks


class Pace:
    """How fast the recent runs were. The caller provides the locking, and the time in seconds."""

    def __init__(self) -> None:
        self.is_fast = False  # nearly all runs of the last sample were short, and no check has failed since
        self.check_at = inf
        self._runs = 0
        self._long_runs = 0
        self._unchecked_runs = 0

    def ran(self, seconds: float) -> None:
        """Count a run that took this long."""
        self._runs += 1
        self._unchecked_runs += 1
        if seconds > SHORT_SECONDS:
            self._long_runs += 1
        if self._runs == SAMPLE_RUNS:
            self._begin_sample(is_fast=self._long_runs <= MAX_LONG_RUNS)

    def begin_check(self, now: float) -> None:
        """Count the runs from now until `check_at`."""
        self.check_at = now + CHECK_SECONDS
        self._unchecked_runs = 0

    def check(self, now: float) -> None:
        """If a check is due, end the fast pace unless enough runs were counted, and begin the next."""
        if now < self.check_at:
            return
        if self._unchecked_runs < MIN_CHECK_RUNS:
            self._begin_sample(is_fast=False)
        self.begin_check(now)

    def _begin_sample(self, *, is_fast: bool) -> None:
        self.is_fast = is_fast
        self._runs = 0
        self._long_runs = 0
