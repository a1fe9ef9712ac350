"""Runs a suspected poison job on its own, so that another crash is charged to it and to no other job."""

from __future__ import annotations

from math import inf
from typing import Final

from jobrunner.worker.commit.completer import Completer
from jobrunner.worker.leases import Lease, Leases
from jobrunner.worker.run.workers import Workers

# Most poison jobs crash early. After this long other jobs follow, or one slow job would stall the runner.
ALONE_SECONDS: Final = 10.0


class Isolation:
    """Holds at most one suspect. Belongs to the fetcher's thread, which claims nothing while it is `active`."""

    def __init__(self, leases: Leases, workers: Workers, completer: Completer) -> None:
        self._leases = leases
        self._workers = workers
        self._completer = completer
        self._suspect: Lease | None = None
        self._ends_at = inf
        self._waits_until = inf  # for the outcome of another suspect to be stored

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
            self._ends_at = now + ALONE_SECONDS
            self._workers.dispatch([suspect])

    def _is_only_reported(self, lease: Lease) -> bool:
        """Return whether a job's handler has stopped, so that only its outcome remains to be stored."""
        return lease.ending and lease not in self._leases.lingering


def _crashed_repeatedly(lease: Lease) -> bool:
    return lease.row.run_alone and lease.row.recoveries > 1
