"""Calls `mdm.run_schedules` at the right times, which fires due schedules and resolves the waits that are over.

Each call reports when the next is due. Notifications and running jobs can bring that time forward.
"""

from __future__ import annotations

import logging
from time import monotonic
from typing import Final

import psycopg
from psycopg.errors import LockNotAvailable, QueryCanceled

from jobrunner.db.call import first_line
from jobrunner.db.queries.maintenance import run_schedules
from jobrunner.db.reconnect import is_transient
from jobrunner.db.session import Session
from jobrunner.logs import event

MIN_SECONDS: Final = 0.1
POLL_SECONDS: Final = 0.9  # the longest pause without notifications, or while jobs run: their ends may send none
MAX_SECONDS: Final = 10.0  # the longest pause otherwise, when notifications announce new schedules and ended waits
ERROR_SECONDS: Final = 60.0
TIMED_OUT_SECONDS: Final = 5.0


class ScheduleTimer:
    """Used only by the fetcher's thread, on the fetcher's connection."""

    def __init__(self, session: Session) -> None:
        self.due_at = 0.0
        self.is_behind = False  # the last run left something due, which another session may have been handling
        self._session = session
        self._is_refused = False

    def reset(self) -> None:
        """Make the timer due, because a schedule has changed or a wait may be over."""
        self.due_at = 0.0

    def run_soon(self) -> None:
        """Make the timer due within `POLL_SECONDS`, because a job may end a wait without sending a notification.

        This does not shorten the pause after an error.
        """
        if not self._is_refused:
            self.due_at = min(self.due_at, monotonic() + POLL_SECONDS)

    def run(self, *, notified: bool) -> int:
        """Call `mdm.run_schedules`, set `due_at` for the next call, and return how many jobs became due.

        A permanent error is only logged, so that claims go on.
        """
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
