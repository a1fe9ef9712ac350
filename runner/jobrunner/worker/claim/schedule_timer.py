"""Asks the database to run due schedules and close finished batches, and knows when to ask next."""

from __future__ import annotations

import logging
from time import monotonic
from typing import Final

import psycopg

from jobrunner.db.backoff import is_transient
from jobrunner.db.call import first_line
from jobrunner.db.queries.maintenance import run_schedules
from jobrunner.db.session import Session
from jobrunner.logs import event

MIN_SECONDS: Final = 0.1
POLL_SECONDS: Final = 0.9  # while a batch is open, or notifications do not arrive
MAX_SECONDS: Final = 10.0  # otherwise a notification announces new schedules
ERROR_SECONDS: Final = 60.0


class ScheduleTimer:
    """Belongs to the fetcher's thread, and uses its connection."""

    def __init__(self, session: Session) -> None:
        self.due_at = 0.0
        self._session = session

    def reset(self) -> None:
        """Make the timer due, because a schedule or batch has changed."""
        self.due_at = 0.0

    def run(self, *, notified: bool) -> int:
        """Return how many jobs became due. A permanent error is only logged, so that claims go on."""
        try:
            jobs, has_batches, next_seconds = self._session.run(run_schedules())
        except psycopg.Error as error:
            if is_transient(error):
                raise
            event(logging.ERROR, "schedules_refused", error=first_line(error), sqlstate=error.sqlstate)
            self.due_at = monotonic() + ERROR_SECONDS
            return 0
        longest = MAX_SECONDS if notified and not has_batches else POLL_SECONDS
        self.due_at = monotonic() + min(max(MIN_SECONDS, next_seconds), longest)
        return jobs
