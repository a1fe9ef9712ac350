"""Fires due schedules and resolves the waits that are over, on the fetcher's connection."""

import logging
from time import monotonic

import psycopg
from psycopg.errors import LockNotAvailable, QueryCanceled

from jobrunner.db.call import first_line
from jobrunner.db.queries.maintenance import run_schedules
from jobrunner.db.reconnect import is_transient
from jobrunner.db.session import Session
from jobrunner.process.logs import event
from jobrunner.worker.claim.wakeups.schedule_timer import ScheduleTimer


def fire_schedules(session: Session, timer: ScheduleTimer, *, hears: bool) -> int:
    """Call `mdm.run_schedules`, set the timer for the next call, and return how many jobs became due.

    A permanent error is only logged, so that claims go on.
    """
    try:
        jobs, next_seconds = session.run(run_schedules())
    except psycopg.Error as error:
        if isinstance(error, QueryCanceled | LockNotAvailable):
            timer.refused(monotonic(), timed_out=True)
        if is_transient(error):
            raise
        event(logging.ERROR, "schedules_refused", error=first_line(error), sqlstate=error.sqlstate)
        timer.refused(monotonic(), timed_out=False)
        return 0
    timer.ran(monotonic(), jobs=jobs, next_seconds=next_seconds, hears=hears)
    return jobs
