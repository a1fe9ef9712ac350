"""The pool: starts the threads, looks after them, and ends all in order."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from queue import Empty, SimpleQueue
from time import monotonic
from typing import Final

import psycopg

from jobrunner.db.backoff import Database
from jobrunner.db.queries.process import Kinds, check_tenants, sign_off
from jobrunner.db.queries.producer import Open, open_jobs
from jobrunner.errors import JobrunnerError, StuckError, UnfinishedError
from jobrunner.handler.outcome import failed, released
from jobrunner.logs import event, job_event
from jobrunner.metrics.meter import Meter
from jobrunner.schema import require_schema
from jobrunner.worker.completer import SLOW, Completer
from jobrunner.worker.event_loop import EventLoop
from jobrunner.worker.fetcher import Fetcher
from jobrunner.worker.heartbeat import Heartbeat
from jobrunner.worker.leases import Lease, Leases
from jobrunner.worker.plan import Mode, Plan
from jobrunner.worker.rate_limits import RateLimits
from jobrunner.worker.reporter import Tally, note_left
from jobrunner.worker.upkeep import Upkeep
from jobrunner.worker.worker import Worker

TICK_SECONDS: Final = 0.2
DRAIN_TICK_SECONDS: Final = 0.02
STILL_SECONDS: Final = 30.0  # a main loop that has not ticked for so long is stuck
STUCK_SECONDS: Final = 1.0  # for a handler to return once its job was taken away, before another worker takes its place
CALL_SECONDS: Final = 60.0  # a call of the runner's own that takes longer hangs on a dead connection
HURRY_SECONDS: Final = 1.0  # for a claim that is under way at the stop, and then for the threads to end
GIVE_BACK_SECONDS: Final = 2.5  # for telling the database what did not end within the grace


class Pool:
    """All threads of a worker process. Lives in the main thread."""

    def __init__(self, plan: Plan, meter: Meter | None = None) -> None:
        self._plan, self.tally = plan, (tally := Tally(meter=meter or Meter()))
        self._kinds, database = (kinds := Kinds()), Database()
        self._leases = leases = Leases(on_low=lambda: self._fetcher.wake())
        self._completer = completer = Completer(plan, leases, tally, database)
        self._heartbeat = Heartbeat(plan, kinds, leases, (limits := RateLimits(plan.caps)), tally, database)
        self._fetcher = Fetcher(plan, leases, completer, self._heartbeat, limits, tally.meter, database)
        self._upkeep = Upkeep(plan, kinds, tally, database)
        self._services = (self._fetcher, completer, self._heartbeat, self._upkeep)
        self._own = (*self._fetcher.sessions, self._heartbeat.session)
        self._event_loop = EventLoop(plan.concurrency)
        self._worker = partial(Worker, plan, kinds, leases, completer, tally, database, self._event_loop)
        self._workers = [self._worker(number) for number in range(1, plan.concurrency + 1)]
        self._stuck: list[Worker] = []  # replaced, and still in their handlers
        self._asked, self._times_asked = SimpleQueue[None](), 0
        self._ticked_at, self._stopping = monotonic(), False

    def prepare(self) -> Sequence[Open]:
        """Check the schema, read the settings, recover what a dead runner left; give what there is to do.

        Somebody's lock, or a statement_timeout that a busy moment exceeds, is waited out.
        """
        session = self._upkeep.session
        while True:
            try:
                require_schema(session.connection())
                session.run(sign_off(runner_id=self._plan.runner_id))  # who may not work is told before a claim
                self._heartbeat.refresh(session)
                for tenant in session.run(check_tenants(tenant_ids=self._plan.tenant_ids or ())):
                    event(logging.WARNING, "tenant_not_served", tenant_id=tenant.tenant_id, problem=tenant.problem)
                self._upkeep.recover()
                return session.run(open_jobs(kinds=self._plan.kinds))
            except psycopg.Error as error:
                if error.sqlstate not in SLOW:
                    raise
                self._fetcher.backoff.wait(error, self._fetcher.over)
            finally:
                session.close()

    def stop(self) -> None:
        """Ask for the end; the second time jobs are given back at once. From any thread, and from a signal handler."""
        self._asked.put(None)

    @property
    def alive(self) -> bool:
        """Whether the main loop turns."""
        return monotonic() - self._ticked_at < STILL_SECONDS

    @property
    def ready(self) -> bool:
        """Whether jobs are claimed and run: the database is there, no end was asked for, not all workers are stuck."""
        able = any(not worker.stuck_seconds for worker in self._workers)
        return self._fetcher.is_alive() and able and not self._fetcher.backoff.failing and not self._stopping

    def run(self, watch: Callable[[Tally], None]) -> None:
        """Work until the plan's end or a stop; raises StuckError and UnfinishedError."""
        event(logging.INFO, "runner_started", runner_id=self._plan.runner_id, kinds=",".join(self._plan.kinds))
        for thread in (*self._workers, *self._services):
            thread.start()
        try:
            self._work(watch)
        finally:
            unfinished = self._leave()
        if unfinished:
            raise UnfinishedError(
                "ended before its jobs had: they were given back, or are left to recovery; a longer --grace helps"
            )

    def _work(self, watch: Callable[[Tally], None]) -> None:
        """Look after the threads until all is over."""
        plan, until = self._plan, inf  # the end of the grace
        while self._times_asked < 2 and monotonic() < until:
            self._wait(TICK_SECONDS if plan.mode is Mode.SERVE else DRAIN_TICK_SECONDS)
            self._ticked_at = monotonic()
            watch(self.tally)
            self._look_after_calls()
            self._look_after_workers()
            if not self._stopping and (self._times_asked or (self._fetcher.through and not self._leases.count)):
                if self._times_asked:
                    event(logging.INFO, "runner_stopping", runner_id=plan.runner_id, grace=plan.grace_seconds)
                self._stop()
                until = monotonic() + plan.grace_seconds
            if self._stopping:
                self._completer.give_back(self._leases.held, "stop")
                if not self._leases.count and (self._fetcher.backoff.failing or not self._fetcher.claiming):
                    return

    def _wait(self, seconds: float) -> None:
        """Sleep until it is time, or somebody asks for the end."""
        with suppress(Empty):
            self._asked.get(timeout=seconds)
            self._times_asked += 1

    # -- the end

    def _stop(self) -> None:
        """Claim no more; what runs may end."""
        self._stopping = self._fetcher.through = True
        self._fetcher.wake()

    def _leave(self) -> bool:
        """Give back what still runs, and end all threads; say whether a job was left unfinished."""
        self._stop()
        running = self._leases.held
        for lease in running:
            if self._leases.revoke(lease):
                self._completer.end(lease, released("the runner ends"))
        until = monotonic() + GIVE_BACK_SECONDS
        while (self._leases.count or self._fetcher.claiming) and monotonic() < until:
            self._wait(DRAIN_TICK_SECONDS)
        threads = (*self._workers, *self._stuck, *self._services)
        for thread in threads:
            thread.over.set()
        for thread in threads:  # not before: workers wake each other
            thread.wake()
        self._event_loop.leave()
        until = monotonic() + HURRY_SECONDS
        idle = [worker for worker in self._workers if worker.lease is None]
        for thread in (self._fetcher, self._completer, self._heartbeat, *idle):
            thread.join(max(0.0, until - monotonic()))
        left = [lease.row for lease in self._leases.held]  # also of a claim that came back meanwhile
        note_left(left)
        event(logging.INFO, "runner_stopped", runner_id=self._plan.runner_id)
        return bool(running or left)

    # -- looking after the threads

    def _look_after_calls(self) -> None:
        """Cut calls that hang; without one of its threads the process is of no use."""
        for thread in self._services:
            if not thread.is_alive() and not self._stopping:
                raise JobrunnerError(f"the {thread.name} died, see the log: start the runner again")
        for session in (*self._own, *(thread.session for thread in (self._completer, *self._workers, *self._stuck))):
            limit = HURRY_SECONDS if self._stopping and session in self._own else CALL_SECONDS
            if session.busy_seconds > limit and (cut := session.sever()) is not None:
                event(logging.ERROR, "call_hangs", session=session.name, seconds=limit)
                for other in (*self._own, self._completer.session) if limit == CALL_SECONDS else ():
                    other.sever()  # it may be as dead, and would hang as long
                cut.cancel()

    def _look_after_workers(self) -> None:
        """Take jobs from handlers whose time is up, and replace workers that are stuck or dead."""
        for place, worker in enumerate(self._workers):
            if worker.lease is not None:
                self._check_time(worker.lease)
            if worker.stuck_seconds > STUCK_SECONDS or not (worker.is_alive() or self._stopping):
                worker.over.set()
                self._stuck.append(worker)
                self._workers[place] = self._worker(place + 1)
                self._workers[place].start()
                event(logging.WARNING, "worker_replaced", worker=worker.name)
        self._stuck = [worker for worker in self._stuck if worker.stuck_seconds and worker.is_alive()]
        busy = sum(worker.lease is not None for worker in self._workers)
        free, stuck = self._heartbeat.workers = len(self._workers) - busy, len(self._stuck)
        self.tally.meter.workers(free=free, busy=busy, stuck=stuck)
        if len(self._stuck) > self._plan.concurrency:
            raise StuckError(f"{len(self._stuck)} handlers are stuck: the process ends, its jobs are recovered")

    def _check_time(self, lease: Lease) -> None:
        """A thread cannot be killed: the job of one that takes too long is failed, and it loses its connection."""
        limit = self._kinds[lease.row.job_kind].handler_timeout_seconds
        if limit is not None and monotonic() - lease.started_at > limit and self._leases.revoke(lease):
            job_event(logging.ERROR, "handler_timeout", lease.row, limit_seconds=limit)
            self._completer.end(lease, failed(f"HandlerTimeout: ran longer than {limit:g} s"))
