"""Enforces timeouts, and deals with handlers that keep running after they were cancelled.

A thread cannot be killed. Its worker is replaced, and if that is not enough the process has to exit.
"""

import logging
from collections.abc import Sequence
from time import monotonic
from typing import Final

from jobrunner.db.queries.process import Kinds
from jobrunner.errors import StuckError
from jobrunner.execution.bulk import timed_out
from jobrunner.execution.outcome import Outcome, released
from jobrunner.model.job import traits_of
from jobrunner.process.logs import job_event
from jobrunner.worker.config import RunnerConfig
from jobrunner.worker.finish.completer import Completer
from jobrunner.worker.leases import BulkLease, Lease, Leases
from jobrunner.worker.loop.event_loop import EventLoop
from jobrunner.worker.loop.loop_monitor import BLOCKED_SECONDS, Delay
from jobrunner.worker.run.workers import Workers

STUCK_SECONDS: Final = 1.0  # for a cancelled handler to stop, unless it declares `cleanup_seconds`


class Watchdog:
    """Belongs to the thread that calls `Runner.run`."""

    def __init__(
        self,
        config: RunnerConfig,
        kinds: Kinds,
        leases: Leases,
        workers: Workers,
        completer: Completer,
        event_loop: EventLoop,
    ) -> None:
        self._config = config
        self._kinds = kinds
        self._leases = leases
        self._workers = workers
        self._completer = completer
        self._event_loop = event_loop
        self._loop_delay: Delay | None = None
        # These jobs stay `running`, so that no retry or other job of their key starts beside their handlers.
        self.deferred: dict[Lease, Outcome] = {}

    def check(self) -> None:
        """Time out jobs and replace stuck workers. Raises StuckError if too many are stuck."""
        now = monotonic()
        self._loop_delay = self._event_loop.check_delay(now)
        self._completer.release_unstarted(self._workers.check_loop(), "the event loop is blocked")
        for worker, lease in self._workers.busy.items():
            if not lease.cancelled_at:
                self._check_timeout(lease, now)
            elif self.is_stuck(lease):
                self._workers.replace(worker, lease)
                if isinstance(lease, BulkLease):
                    self._completer.release_unstarted(lease.members, "behind a cancelled call")
        self.report_stopped()
        stuck = len(self._workers.stuck)
        if stuck > self._config.concurrency:
            remedy = (
                "a shorter --grace kills them sooner"
                if self._config.kills_stuck_handlers
                else "--processes kills such handlers"
            )
            raise StuckError(f"{stuck} handlers are stuck, so the runner exits: {remedy}")

    @property
    def is_loop_blocked(self) -> bool:
        """Whether the event loop is stalled, unless by a job that is still within its timeout."""
        cause = self._loop_delay and self._loop_delay.cause
        if cause and not cause.cancelled_at and self._kinds[cause.row.job_kind].handler_timeout_seconds is not None:
            return False
        return self._event_loop.is_stalled

    def is_stuck(self, lease: Lease) -> bool:
        """Return whether a cancelled handler has used up its time for cleaning up."""
        seconds = traits_of(self._config.handlers[lease.row.job_kind]).cleanup_seconds or STUCK_SECONDS
        return monotonic() - lease.cancelled_at > seconds

    def find_blocker(self) -> Lease | None:
        """Find a handler that has ignored its cancellation for the grace period while holding a key or limit."""
        threshold = monotonic() - self._config.grace_seconds
        stuck = self._workers.stuck.values()
        return next((lease for lease in stuck if lease.row.limited and 0 < lease.cancelled_at < threshold), None)

    def cancel(self, lease: Lease, outcome: Outcome) -> bool:
        """Revoke a job and end it with this outcome once its handler stops. False if it is ending already."""
        if not self._leases.revoke(lease):
            return False
        self.deferred[lease] = outcome
        return True

    def report_stopped(self) -> None:
        """End the deferred jobs whose handlers have stopped, or are stuck with nothing to stop them."""
        lingering = self._leases.lingering
        for lease in list(self.deferred):
            must_wait = lease.row.limited or self._config.kills_stuck_handlers or not self.is_stuck(lease)
            if lease not in lingering or not must_wait:
                self._completer.end(lease, self.deferred.pop(lease))

    def report_all(self) -> None:
        """End all deferred jobs, because the process is about to exit."""
        while self.deferred:
            self._completer.end(*self.deferred.popitem())

    def _check_timeout(self, lease: Lease, now: float) -> None:
        limit = self._kinds[lease.row.job_kind].handler_timeout_seconds
        if limit is None:
            return
        jobs = lease.jobs
        seconds = now - lease.started_at
        delay = self._loop_delay
        if delay is not None and delay.affects(lease):
            if delay.seconds < BLOCKED_SECONDS:
                return  # too early to tell whose fault it is
            if seconds > limit or min(seconds, delay.seconds) > limit / 2:
                lease.blocked_by_others = True
        if seconds > limit:
            self._time_out(jobs, limit, blocked_by_others=lease.blocked_by_others)

    def _time_out(self, jobs: Sequence[Lease], limit: float, *, blocked_by_others: bool) -> None:
        outcome = timed_out(limit, shares_call=len(jobs) > 1, has_waited_for_token=jobs[0].has_waited_for_token)
        if blocked_by_others:
            outcome = released("it timed out because other code blocked the event loop")
        cancelled = [job for job in jobs if self.cancel(job, outcome)]
        if cancelled and not blocked_by_others:
            job_event(logging.ERROR, "handler_timeout", cancelled[0].row, limit_seconds=limit)
