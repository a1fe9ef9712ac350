"""Asks long jobs to give way while other jobs wait for a worker. Only handlers that call `ctx.give_way` take part."""

from __future__ import annotations

from collections.abc import Collection
from math import inf
from typing import Final

from jobrunner.db.queries.worker import get_due_priorities
from jobrunner.db.session import Session
from jobrunner.worker.config import Mode, RunnerConfig
from jobrunner.worker.run.workers import Workers

TURN_SECONDS: Final = 1.0  # a job keeps its worker for at least this long, so that resuming it costs little
CHECK_SECONDS: Final = 0.25


class LongJobs:
    """Used only by the fetcher's thread, on the fetcher's connection."""

    def __init__(self, config: RunnerConfig, session: Session, workers: Workers) -> None:
        self._config = config
        self._session = session
        self._workers = workers
        self._check_at = inf if config.mode is Mode.ONCE else 0.0
        self._has_any = False

    @property
    def due_at(self) -> float:
        """When the fetcher has to wake up for the next check."""
        return self._check_at if self._has_any else inf

    def check(self, now: float, *, without: Collection[str], is_clearing: bool) -> None:
        """Decide which of the running jobs are to give way. The runner cannot start the kinds in `without` now.

        `is_clearing` says that a suspect waits to have the process to itself.
        """
        if now < self._check_at:
            return
        self._check_at = now + CHECK_SECONDS
        willing = [lease for lease in self._workers.busy.values() if lease.can_give_way]
        self._has_any = bool(willing)
        overdue = [lease for lease in willing if now - lease.started_at >= TURN_SECONDS]
        priority = self._waiting_priority(without) if overdue else inf
        for lease in overdue:
            lease.should_give_way = is_clearing or priority <= lease.row.priority

    def _waiting_priority(self, without: Collection[str]) -> float:
        """Return the lowest priority number of the jobs that wait for a worker.

        A limit may hold such a job back anyway. The next claim then returns the job that has given way.
        """
        kinds = [kind for kind in self._config.kinds if kind not in without]
        if self._workers.free > 0 or not kinds:
            return inf
        due = self._session.run(get_due_priorities(kinds=kinds, tenant_ids=self._config.tenant_ids))
        return min(due.values(), default=inf)
