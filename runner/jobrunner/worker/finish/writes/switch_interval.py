"""Lets the committer get the GIL back soon from a handler that computes in Python.

psycopg releases the GIL four times for each job of a shared commit, and each time such a handler may keep it for
Python's switch interval of 5 ms. A shorter interval helps, but more switches cost time too: handlers that compute side
by side would lose a tenth of their speed. So it is short only while quick jobs pile up beside a long one.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from jobrunner.worker.finish.writes.lone_commits import Uncommitted

SHORT_SECONDS: Final = 0.0005  # the short interval; a job is quick if its handler has returned within this time
MIN_QUICK_JOBS: Final = 8
LONG_SECONDS: Final = 0.005  # a handler that has run for this long may be computing
ROUNDING_SECONDS: Final = 0.5e-6  # Python truncates an interval to microseconds, and could lose one at each restoration


def needs_short_interval(group: Sequence[Uncommitted], longest_run_seconds: Callable[[], float]) -> bool:
    """Return whether a group has many quick jobs, and its commit may have to compete with a handler that computes."""
    quick = [job for job in group if job.returned_at - job.lease.started_at < SHORT_SECONDS]
    return len(quick) >= MIN_QUICK_JOBS and longest_run_seconds() > LONG_SECONDS


@contextmanager
def short_interval() -> Iterator[None]:
    """Shorten the interval of the whole process, unless it is shorter already. Only one thread may use this."""
    usual = sys.getswitchinterval()
    sys.setswitchinterval(min(usual, SHORT_SECONDS) + ROUNDING_SECONDS)
    short = sys.getswitchinterval()
    try:
        yield
    finally:
        if sys.getswitchinterval() == short:  # or else the application has set its own meanwhile
            sys.setswitchinterval(usual + ROUNDING_SECONDS)
