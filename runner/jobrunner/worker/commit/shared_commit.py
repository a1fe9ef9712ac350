"""One transaction for the recorded writes of one or more jobs, and for their completion."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import psycopg

from jobrunner.db.libpq import Statement, capture
from jobrunner.db.queries.worker import finish_jobs_atomically
from jobrunner.db.session import CLEAN, IS_READ_ONLY, READ_ONLY, RESET, RUN_DEFERRED, Session, idle_limit, lock_limit
from jobrunner.db.write_loop import failed_job, loop_over
from jobrunner.execution.outcome import Outcome
from jobrunner.execution.writes import Writes
from jobrunner.worker.commit.completer import steps_of
from jobrunner.worker.leases import Lease, keys


@dataclass(slots=True, eq=False)
class Uncommitted:
    """A job whose handler has returned, and whose writes wait for their commit."""

    lease: Lease
    outcome: Outcome
    writes: Writes


@dataclass(frozen=True, slots=True)
class Setback:
    """Why a transaction was not committed, or why that is unknown."""

    error: psycopg.Error
    culprit: Uncommitted | None = None  # the job whose statement was running
    at_completion: bool = False


def commit(
    session: Session,
    jobs: Sequence[Uncommitted],
    *,
    idle_seconds: float,
    must_cancel: Callable[[], bool],
    lock_seconds: float | None = None,
) -> Setback | None:
    """Commit the writes of all these jobs with their completion, or nothing.

    A job on its own has `lock_seconds`. Its statements are sent singly, which gives an error with all its details.
    Raises psycopg.Error if the server cannot be reached or is read-only, which is no job's fault.

    If the connection is lost at the commit, the leases have `finish_sent`. A repeat is safe even then, because
    the completion fails for a job that is done.
    """
    session.begin(idle_seconds)
    reset = [*RESET, *session.client_check]
    if lock_seconds is None:
        writes = loop_over([job.writes.statements for job in jobs], reset)
    else:
        [alone] = jobs
        limit = Statement(lock_limit(lock_seconds))
        writes = [limit, *alone.writes.statements, *map(Statement, reset), limit]
    statements = writes + _completion(jobs, idle_seconds)
    try:
        failure = session.try_write(statements, must_cancel=must_cancel)
        if failure is None:
            for job in jobs:
                job.lease.finish_sent = True
            session.commit()
            return None
        in_loop = lock_seconds is None and failure.position < len(writes)
        position = failed_job(failure.error) if in_loop else None
        culprit = None if position is None else jobs[position]
        setback = Setback(failure.error, culprit, at_completion=failure.position == len(statements) - 1)
    except psycopg.Error as error:
        setback = Setback(error)
    session.rollback()
    if setback.error.sqlstate == READ_ONLY and session.run(IS_READ_ONLY):
        session.close()  # after a failover, a new connection finds the primary
        raise setback.error
    return setback


def _completion(jobs: Sequence[Uncommitted], idle_seconds: float) -> list[Statement]:
    """Return the end of the transaction. The completion comes last, so that a slow statement locks no job's row."""
    outcomes = {job.lease: job.outcome for job in jobs}
    finish = finish_jobs_atomically(*keys(outcomes), steps=steps_of(outcomes))
    closing = (RUN_DEFERRED, *CLEAN.split("; "), idle_limit(idle_seconds))
    return [*map(Statement, closing), capture(finish.sql, finish.params)]
