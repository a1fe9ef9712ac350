"""Asks long jobs to give way while other jobs wait for a worker. Only handlers that call `ctx.give_way` take part."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from math import inf
from typing import Final

from jobrunner.db.queries.worker import find_jobs_to_yield
from jobrunner.db.session import Session
from jobrunner.worker.config import Mode, RunnerConfig
from jobrunner.worker.leases import Lease
from jobrunner.worker.run.workers import Workers

TURN_SECONDS: Final = 1.0  # a job keeps its worker for at least this long, so that resuming it costs little
PREPARATIONS_PER_TURN: Final = 5  # and this many times as long as it prepared, because every run repeats that
CHECK_SECONDS: Final = 0.25


def has_had_turn(lease: Lease, now: float) -> bool:
    """Return whether a job has run for long enough to give way."""
    return now - lease.started_at >= max(TURN_SECONDS, PREPARATIONS_PER_TURN * (lease.prepared_at - lease.started_at))


class LongJobs:
    """Used only by the fetcher's thread, on the fetcher's connection."""

    def __init__(self, config: RunnerConfig, session: Session, workers: Workers) -> None:
        self._config = config
        self._session = session
        self._workers = workers
        self._check_at = inf if config.mode is Mode.ONCE else 0.0
        self._has_any = False
        self._asked: list[Lease] = []

    @property
    def due_at(self) -> float:
        """When the fetcher has to wake up for the next check."""
        return self._check_at if self._has_any else inf

    def check(self, now: float, *, without: Collection[str], is_clearing: bool) -> None:
        """Decide which of the running jobs are to give way. The runner cannot start the kinds in `without` now.

        `is_clearing` says that a suspect waits to have the process to itself. Otherwise one worker is enough until the
        next check. Several jobs are asked, because nobody knows whose chunk ends first.
        """
        if not is_clearing and any(lease.ending for lease in self._asked):
            self._ask([])
        if now < self._check_at:
            return
        self._check_at = now + CHECK_SECONDS
        willing = [lease for lease in self._workers.busy.values() if lease.can_give_way]
        self._has_any = bool(willing)
        overdue = [lease for lease in willing if has_had_turn(lease, now)]
        if not overdue or (self._workers.free > 0 and not is_clearing):
            self._ask([])
            return
        kinds = None if is_clearing else [kind for kind in self._config.kinds if kind not in without]
        job_ids = [lease.row.id for lease in overdue]
        chosen = self._session.run(find_jobs_to_yield(job_ids, kinds=kinds, tenant_ids=self._config.tenant_ids))
        self._ask([lease for lease in overdue if lease.row.id in chosen])

    def _ask(self, leases: Sequence[Lease]) -> None:
        """Ask these jobs to give way, and no others."""
        for lease in {*self._asked, *leases}:
            lease.should_give_way = lease in leases
        self._asked = list(leases)
