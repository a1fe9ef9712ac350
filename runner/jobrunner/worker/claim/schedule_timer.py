"""Asks the database to run due schedules and resolve waits, and knows when to ask next."""

from __future__ import annotations

import logging
from time import monotonic
from typing import Final

import psycopg
from psycopg.errors import LockNotAvailable, QueryCanceled

from jobrunner.db.backoff import is_transient
from jobrunner.db.call import first_line
from jobrunner.db.queries.maintenance import run_schedules
from jobrunner.db.session import Session
from jobrunner.logs import event

MIN_SECONDS: Final = 0.1
POLL_SECONDS: Final = 0.9  # while jobs run, whose ends may not notify, or notifications do not arrive
MAX_SECONDS: Final = 10.0  # otherwise a notification announces new schedules, and waits that may be over
ERROR_SECONDS: Final = 60.0
TIMED_OUT_SECONDS: Final = 5.0


class ScheduleTimer:
    """Belongs to the fetcher's thread, and uses its connection."""

    def __init__(self, session: Session) -> None:
        self.due_at = 0.0
        self.is_behind = False  # the last run left something due, which another session may have been handling
        self._session = session
        self._is_refused = False

    def reset(self) -> None:
        """Make the timer due, because a schedule has changed or a wait may be over."""
        self.due_at = 0.0

    def run_soon(self) -> None:
        """Poll, because a job has started or has run since the last call began. Its end may not notify."""
        if not self._is_refused:
            self.due_at = min(self.due_at, monotonic() + POLL_SECONDS)

    def run(self, *, notified: bool) -> int:
        """Return how many jobs became due. A permanent error is only logged, so that claims go on."""
        try:
            jobs, next_seconds = self._session.run(run_schedules())
        except psycopg.Error as error:
            if isinstance(error, QueryCanceled | LockNotAvailable):  # an immediate retry would keep out every claim
                self._is_refused = True
                self.due_at = monotonic() + TIMED_OUT_SECONDS
            if is_transient(error):
                raise
            event(logging.ERROR, "schedules_refused", error=first_line(error), sqlstate=error.sqlstate)
            self._is_refused = True
            self.due_at = monotonic() + ERROR_SECONDS
            return 0
        self._is_refused = False
        self.is_behind = next_seconds <= 0
        longest = MAX_SECONDS if notified else POLL_SECONDS
        self.due_at = monotonic() + min(max(MIN_SECONDS, next_seconds), longest)
        return jobs
