"""Runs a suspected poison job on its own, so that another crash is charged to it and to no other job."""

from __future__ import annotations

from math import inf
from typing import Final

from jobrunner.db.queries.worker import Claimed
from jobrunner.worker.commit.completer import Completer
from jobrunner.worker.leases import Lease, Leases
from jobrunner.worker.run.workers import Workers

# Most poison jobs crash early. After this long other jobs follow, or one slow job would stall the runner.
ALONE_SECONDS: Final = 10.0
CLEARING_SECONDS: Final = ALONE_SECONDS + 2  # after the last claim, until a suspect can start at once


class Isolation:
    """Holds at most one suspect. Belongs to the fetcher's thread, which claims nothing while it is `active`.

    Waiting for the other jobs can take longer than a token of the suspect's rate is good for. The suspect is then
    released, and around the time of the next token the fetcher claims `only_kind`, so that it need not wait again.
    """

    def __init__(self, leases: Leases, workers: Workers, completer: Completer) -> None:
        self._leases = leases
        self._workers = workers
        self._completer = completer
        self._suspect: Lease | None = None
        self._ends_at = inf
        self._waits_until = inf  # for the outcome of another suspect to be stored
        self._late_kind: str | None = None
        self._cleared_until = inf
        self.only_kind: str | None = None

    @property
    def active(self) -> bool:
        return self._suspect is not None

    def begin(self, suspect: Lease) -> None:
        self._suspect = suspect
        self._ends_at = inf
        self._waits_until = suspect.extended_at + ALONE_SECONDS

    def advance(self, now: float) -> None:
        """Start the suspect once no other job has started recently, and end the isolation when it is due."""
        suspect = self._suspect
        if suspect and suspect.ending and self.only_kind and suspect in self._leases.held:
            return  # the next claim must find it pending
        if suspect is None or suspect.ending or now > self._ends_at:
            self._suspect = None
            return
        if suspect.dispatched:
            return
        others = [lease for lease in self._leases.held if lease is not suspect]
        rivals = [lease for lease in others if _crashed_repeatedly(lease) and _crashed_repeatedly(suspect)]
        if rivals:
            if now > self._waits_until or not all(map(self._is_only_reported, rivals)):
                self._completer.release_unstarted([suspect], "another job runs alone", ALONE_SECONDS)
        elif all(lease.started_at and now - lease.started_at > ALONE_SECONDS for lease in others):
            self._start(suspect, now)

    def claimed(self, rows: Claimed, now: float) -> None:
        """Follow the next token of a released suspect, until a job of its kind has been claimed or none waits."""
        rate = rows.rates.get(self._late_kind or "")
        has_run = any(row.job_kind == self._late_kind for row in rows)
        if rate is None or rate.claim_in is None or has_run or now > self._cleared_until:
            self._late_kind = self.only_kind = None
        elif rate.claim_in > CLEARING_SECONDS:
            self.only_kind = None
        else:
            self.only_kind = self._late_kind
            self._cleared_until = min(self._cleared_until, now + 2 * CLEARING_SECONDS)

    def _start(self, suspect: Lease, now: float) -> None:
        if now > suspect.start_by:
            self._late_kind = self.only_kind = suspect.row.job_kind
            self._cleared_until = inf
            self._completer.release_unstarted([suspect], "too late for its rate")
        else:
            self._ends_at = now + ALONE_SECONDS
            self._workers.dispatch([suspect])

    def _is_only_reported(self, lease: Lease) -> bool:
        """Return whether a job's handler has stopped, so that only its outcome remains to be stored."""
        return lease.ending and lease not in self._leases.lingering


def _crashed_repeatedly(lease: Lease) -> bool:
    return lease.row.run_alone and lease.row.recoveries > 1
