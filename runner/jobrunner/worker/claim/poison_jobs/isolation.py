"""Runs a suspected poison job on its own, so that another crash is charged to it and to no other job.

Recovery marks such a "suspect" as `run_alone`, and a claim returns it by itself. The fetcher then stops claiming. The
suspect starts once each other job has ended or has run for `CLEARING_SECONDS`, and claims resume when the suspect has
ended or has had its time alone. `_isolation_obstacles` in SQL knows how long both can take.

A job that crashes late in its run would take the same long jobs with it every time. So suspects that have been in
`CRASHES_TO_KEEP_APART` crashes never share a process.
"""

import logging
from math import inf
from time import monotonic
from typing import Final

import psycopg

from jobrunner.db.queries.worker import renew_tokens
from jobrunner.db.reconnect import is_transient
from jobrunner.db.session import Session
from jobrunner.errors import LeaseLost
from jobrunner.process.logs import event
from jobrunner.worker.finish.completer import Completer
from jobrunner.worker.leases import Lease, Leases
from jobrunner.worker.limits.fleet_rates import queued_seconds
from jobrunner.worker.run.workers import Workers

# Most poison jobs crash early. After this long, other jobs may start again, or one slow suspect would stall the runner.
ALONE_SECONDS: Final = 10.0
# A crash beside other jobs proves nothing, and makes new suspects. So those get longer to end.
CLEARING_SECONDS: Final = 30.0
# Suspects that are kept apart wait for each other's end, which two chance crashes do not justify. A Celery task fails
# at its fourth crash.
CRASHES_TO_KEEP_APART: Final = 3


class Isolation:
    """Holds at most one suspect. Used only by the fetcher's thread, which claims nothing while this is `active`."""

    def __init__(self, session: Session, leases: Leases, workers: Workers, completer: Completer) -> None:
        self._session = session
        self._leases = leases
        self._workers = workers
        self._completer = completer
        self._suspect: Lease | None = None
        self._claimed_at = inf
        self._ends_at = inf
        self._renew_at = 0.0
        self._is_logged = False

    @property
    def active(self) -> bool:
        return self._suspect is not None

    @property
    def is_waiting(self) -> bool:
        """Whether a suspect has yet to be passed to the workers. Any thread may ask."""
        suspect = self._suspect
        return suspect is not None and not suspect.dispatched

    def begin(self, suspect: Lease) -> None:
        self._suspect = suspect
        self._claimed_at = suspect.extended_at
        self._ends_at = inf
        self._renew_at = 0.0
        self._is_logged = False

    def advance(self, now: float) -> None:
        """Start the suspect once no other job has started recently, and end the isolation when it is due."""
        suspect = self._suspect
        if suspect is None or suspect.ending or now > self._ends_at:
            self._suspect = None
            return
        if suspect.dispatched:
            return
        others = [lease for lease in self._leases.held if lease is not suspect]
        other_suspects = [lease for lease in others if _is_kept_apart(lease) and _is_kept_apart(suspect)]
        if other_suspects:
            self._release_suspect(other_suspects, suspect, now)
            return
        awaited = sum(not lease.started_at or now - lease.started_at <= CLEARING_SECONDS for lease in others)
        if not self._is_logged:
            self._is_logged = True
            row = suspect.row
            fields = {"job_id": row.id, "job_kind": row.job_kind, "crashes": row.recoveries, "awaited_jobs": awaited}
            event(logging.WARNING, "isolation_started", **fields)
        if awaited:
            return
        if now <= suspect.start_by:
            self._start(suspect, now)
        elif now >= self._renew_at:
            self._start_with_new_tokens(suspect, now)

    def _release_suspect(self, other_suspects: list[Lease], suspect: Lease, now: float) -> None:
        """Release the suspect, because it must never overlap these other suspects, however long they have run.

        If only their outcomes remain to be stored, wait briefly for that instead.
        """
        are_over = all(other.ending and other not in self._leases.lingering for other in other_suspects)
        if are_over and now <= self._claimed_at + ALONE_SECONDS:
            return
        # SQL postpones the suspect while another is running, but cannot see a handler that has outlived its lease.
        delay_seconds = ALONE_SECONDS if any(other.ending for other in other_suspects) else None
        self._completer.release_unstarted([suspect], "another job runs in isolation", delay_seconds)

    def _start_with_new_tokens(self, suspect: Lease, now: float) -> None:
        """Start a suspect that has missed the time that its rate allowed, or plan the next try."""
        try:
            renewal = self._session.run(renew_tokens(suspect.row.id, suspect.row.lease_no))
        except LeaseLost:
            self._completer.release_unstarted([suspect], "its lease was lost before its isolation")
            return
        except psycopg.Error as error:
            if not is_transient(error):
                self._completer.release_unstarted([suspect], "no token for its isolation")
            raise
        if renewal.retry_in is None:
            suspect.start_by = monotonic() + queued_seconds(renewal.start_within)
            self._start(suspect, now)
        elif now + renewal.retry_in < self._claimed_at + 2 * CLEARING_SECONDS:
            self._renew_at = now + renewal.retry_in
        else:
            self._completer.release_unstarted([suspect], "no token for its isolation")

    def _start(self, suspect: Lease, now: float) -> None:
        # A job that keeps crashing may do so later in its run, so each further crash gives it more time alone.
        self._ends_at = now + min(ALONE_SECONDS * max(suspect.row.recoveries - 1, 1), CLEARING_SECONDS)
        self._workers.dispatch([suspect])


def _is_kept_apart(lease: Lease) -> bool:
    return lease.row.run_alone and lease.row.recoveries >= CRASHES_TO_KEEP_APART
