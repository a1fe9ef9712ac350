"""Keeps the runner's row in the registry current, and with it the holds of its cancelled jobs.

A hold lets a cancelled job keep its lock key and limits until its handler has stopped; see mdm.sync_holds.
"""

from __future__ import annotations

import threading
from math import inf
from time import monotonic
from typing import Final

from jobrunner.db.queries.process import announce_runner
from jobrunner.db.session import Session
from jobrunner.worker.leases import Lease, Leases
from jobrunner.worker.plan import Plan
from jobrunner.worker.workers import Workers

ANNOUNCE_SECONDS: Final = 5.0
FULL_SECONDS: Final = 1.0  # once claims have come back full for this long, notifications are of no use


class Announcer:
    """Runs in the heartbeat's thread. Other threads may use `claimed`, `has_holds` and `hold_stuck_jobs`."""

    def __init__(self, plan: Plan, leases: Leases, workers: Workers) -> None:
        self._plan = plan
        self._leases = leases
        self._workers = workers
        self._full_since = inf
        self._announced_notify = True
        self._due_at = 0.0
        self._holds: set[int] = set()  # lease numbers
        self._exiting = threading.Event()
        self._exit_announced = threading.Event()

    @property
    def has_holds(self) -> bool:
        return bool(self._holds)

    def claimed(self, *, full: bool) -> bool:
        """Note how a claim came back. Returns whether notifications have to be switched on again."""
        self._full_since = min(self._full_since, monotonic()) if full else inf
        return not full and not self._announced_notify

    def lost(self, lease: Lease) -> None:
        """Note a lost lease, which may have become a hold."""
        if lease.row.limited:
            self._holds.add(lease.row.lease_no)

    def hold_stuck_jobs(self, timeout_seconds: float) -> None:
        """Wait until stuck handlers have holds, so that their jobs can be ended just before the process exits."""
        if any(lease.row.limited for lease in self._leases.lingering):
            self._exiting.set()
            self._exit_announced.wait(timeout_seconds)

    def announce(self, session: Session, *, force: bool) -> None:
        """Update the registry if something has changed, or it is time."""
        wants_notify = monotonic() - self._full_since < FULL_SECONDS
        exiting = self._exiting.is_set()
        # In this order, because a revoked lease becomes lingering before it is forgotten.
        active = {lease.row.lease_no for lease in (*self._leases.held, *self._leases.lingering)}
        changed = wants_notify != self._announced_notify or not self._holds <= active
        if not (force or exiting or changed or monotonic() >= self._due_at):
            return
        announcement = announce_runner(
            self._plan.runner_id,
            self._plan.kinds,
            self._plan.tenant_ids,
            wants_notify=wants_notify,
            free=self._plan.concurrency - len(self._workers.busy),
            stuck=len(self._workers.stuck),
            lease_nos=list(active),
            stuck_job_ids=[lease.row.id for lease in self._leases.lingering] if exiting else [],
        )
        self._holds = session.run(announcement)
        self._announced_notify = wants_notify
        self._due_at = monotonic() + ANNOUNCE_SECONDS
        if exiting:
            self._exit_announced.set()
