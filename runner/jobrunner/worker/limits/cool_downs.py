"""Keeps claimed jobs from starting in a cool-down that another runner has begun since their claim.

Most jobs start within moments of their claim. The others wait behind slow handlers, for a bulk call, or to run alone.
Only while there are such jobs, the fetcher asks the database about them. That needs no notifications.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from jobrunner.db.queries.worker import find_cooling_jobs
from jobrunner.db.session import Session
from jobrunner.worker.leases import Lease, Leases

# A job is asked about when two checks in a row find it waiting, so it starts at most twice this long into a cool-down.
CHECK_SECONDS: Final = 0.4


class CoolDownCheck:
    """Used only by the fetcher's thread."""

    def __init__(self, session: Session, leases: Leases, hold_back: Callable[[list[Lease]], None]) -> None:
        self.due_at = inf
        self._session = session
        self._leases = leases
        self._hold_back = hold_back
        self._waiting: set[Lease] = set()  # at the last check

    def advance(self, now: float) -> None:
        """Run the check if it is due, or plan one if the runner has claimed jobs since the last."""
        if now >= self.due_at:
            self._check(now)
        elif self.due_at == inf and self._leases.count:
            self.due_at = now + CHECK_SECONDS

    def _check(self, now: float) -> None:
        """Release the waiting jobs that a cool-down covers."""
        waiting = {each for each in self._leases.held if not each.ending and (each.in_bisection or not each.started_at)}
        self.due_at = now + CHECK_SECONDS if waiting else inf
        scopes: dict[tuple[str, str | None, str | None], list[Lease]] = {}
        for lease in waiting & self._waiting:
            scopes.setdefault((lease.row.job_kind, lease.row.tenant_id, lease.row.lock_key), []).append(lease)
        self._waiting = waiting
        if scopes:
            cooling = self._session.run(find_cooling_jobs([leases[0].row.id for leases in scopes.values()]))
            for leases in scopes.values():
                if leases[0].row.id in cooling:
                    self._hold_back(leases)
