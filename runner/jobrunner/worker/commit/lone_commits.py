"""Commits the writes of jobs that cannot share a transaction, each in its own. Only an error here fails a job."""

from __future__ import annotations

import heapq
import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from random import uniform
from time import monotonic
from traceback import format_exc
from typing import Final

import psycopg

from jobrunner.db.backoff import Backoff, is_login_refused, is_transient
from jobrunner.db.call import first_line
from jobrunner.db.queries.process import Kinds
from jobrunner.db.session import Session
from jobrunner.errors import LEASE_LOST
from jobrunner.execution.outcome import Outcome, failed, released
from jobrunner.execution.refusals import PAUSE_SECONDS, Refusals
from jobrunner.execution.writes import write_failed
from jobrunner.logs import event, job_event
from jobrunner.worker.commit.completer import Completer, completion_refused, without_unreadable_steps
from jobrunner.worker.commit.shared_commit import Setback, Uncommitted, commit
from jobrunner.worker.config import RunnerConfig
from jobrunner.worker.leases import Leases
from jobrunner.worker.reporter import Reporter, note_refused
from jobrunner.worker.runtime import Runtime

UNCOMMITTED: Final = "the last transaction of the handler was not committed: its writes are lost"
THREADS: Final = 8  # each has a connection
SLOW_THREADS: Final = THREADS - 1  # may run slow transactions, so that quick ones never wait for those
IDLE_SECONDS: Final = 5.0  # an idle thread closes its connection after this long
PATIENCE_SECONDS: Final = 0.2  # a transaction that takes longer is slow, and none is cancelled sooner
# A job waits this long for a lock, and then leaves its thread to others for a while. Each wait is twice the last.
FIRST_LOCK_SECONDS: Final = 0.2
LONGEST_LOCK_SECONDS: Final = 2.0
CONFLICTS: Final = ("55P03", "40P01")  # a lock timeout or a deadlock
MAX_TRANSIENT_ERRORS: Final = 3  # beyond that, the job's own statement is probably the cause


@dataclass(slots=True, order=True)
class Lone:
    """A job, and how its transactions have fared so far."""

    due_at: float
    job: Uncommitted = field(compare=False)
    refusals: Refusals = field(compare=False)
    spent_seconds: float = 0.0  # of the kind's timeout
    lock_seconds: float = FIRST_LOCK_SECONDS
    transient_errors: int = 0
    is_slow: bool = False


class LoneCommits:
    """A few threads, which start on demand and exit when idle. Safe to use from any thread."""

    def __init__(
        self,
        config: RunnerConfig,
        kinds: Kinds,
        leases: Leases,
        completer: Completer,
        reporter: Reporter,
        runtime: Runtime,
        on_progress: Callable[[], None],
    ) -> None:
        self.sessions = [Session(config.target, f"committer-{number + 1}") for number in range(THREADS)]
        self._kinds = kinds
        self._leases = leases
        self._completer = completer
        self._reporter = reporter
        self._runtime = runtime
        self._on_progress = on_progress
        self._changed = threading.Condition()
        self._quick: list[Lone] = []  # two heaps of waiting jobs
        self._slow: list[Lone] = []
        self._slow_sessions: set[Session] = set()  # those in a slow job's transaction
        self._unused = list(self.sessions)
        self._count = 0  # waiting or in a transaction
        self._closed = False

    @property
    def backlog(self) -> int:
        """How many jobs exceed the threads. A few blocked jobs must not keep the runner from claiming others."""
        return max(0, self._count - THREADS)

    def submit(self, job: Uncommitted) -> None:
        refusals = Refusals(partial(note_refused, job.lease), self._runtime.stopping, holds_transaction=False)
        with self._changed:
            if self._unused and self._count >= THREADS - len(self._unused):
                self._start_thread()
            if len(self._unused) == THREADS:
                self._completer.end(job.lease, released("the runner cannot start a thread"))
                return
            self._count += 1
            heapq.heappush(self._quick, Lone(monotonic(), job, refusals))
            self._changed.notify()

    def report_lost(self, job: Uncommitted) -> None:
        """Hand over a job without a valid lease. The completer finds out whether its commit went through."""
        self._completer.end(job.lease, failed(UNCOMMITTED))

    def close(self) -> None:
        """Let the threads exit."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()

    def _start_thread(self) -> None:
        session = self._unused[-1]
        with suppress(RuntimeError):  # another job may have used up the memory for a moment
            threading.Thread(target=self._serve, args=[session], name=session.name, daemon=True).start()
            self._unused.pop()

    def _serve(self, session: Session) -> None:
        backoff = Backoff(self._runtime.outages)
        while lone := self._next(session):
            try:
                pause_seconds = self._try(session, lone, backoff)
            except Exception:  # the heartbeat would keep the job running forever
                event(logging.ERROR, "thread_died", thread=session.name, traceback=format_exc().rstrip())
                session.close()
                pause_seconds = self._end(
                    lone, failed("WorkerDied: an error in the runner ended the commit; see its log")
                )
            with self._changed:
                self._slow_sessions.discard(session)
                if pause_seconds is None:
                    self._count -= 1
                else:
                    lone.due_at = monotonic() + pause_seconds
                    heapq.heappush(self._slow if lone.is_slow else self._quick, lone)
            self._on_progress()

    def _next(self, session: Session) -> Lone | None:
        """Wait for a job that is due. None means that the thread is no longer needed."""
        idle_until = monotonic() + IDLE_SECONDS
        with self._changed:
            while not self._closed and (self._quick or self._slow or monotonic() < idle_until):
                due_at = inf if self._runtime.stopped.is_set() else monotonic()
                if self._slow and self._slow[0].due_at <= due_at and self._admit_slow(session):
                    return heapq.heappop(self._slow)
                if self._quick and self._quick[0].due_at <= due_at:
                    return heapq.heappop(self._quick)
                self._changed.wait(PATIENCE_SECONDS)
            session.close()
            self._unused.append(session)
        return None

    def _admit_slow(self, session: Session) -> bool:
        """Let a thread run a slow transaction, unless it is the last one that is left for quick ones."""
        with self._changed:
            if len(self._slow_sessions) < SLOW_THREADS:
                self._slow_sessions.add(session)
            return session in self._slow_sessions

    def _try(self, session: Session, lone: Lone, backoff: Backoff) -> float | None:
        """Try the job's transaction once. Returns the pause before the next try, or None if the job has ended."""
        lease = lone.job.lease
        settings = self._kinds[lease.row.job_kind]
        limit_seconds = settings.handler_timeout_seconds or inf
        began = monotonic()
        gives_way = False

        def must_cancel() -> bool:
            nonlocal gives_way
            seconds = monotonic() - began
            if seconds <= PATIENCE_SECONDS:
                return False
            if not lone.is_slow:
                lone.is_slow = True
                gives_way = not self._admit_slow(session)
            is_late = lone.spent_seconds + seconds > limit_seconds
            return gives_way or is_late or lease.is_lost or self._runtime.stopped.is_set()

        if self._runtime.stopped.is_set():
            return self._end(lone, released("the runner ends"))
        try:
            setback = commit(
                session,
                [lone.job],
                idle_seconds=settings.stale_ttl_seconds,
                must_cancel=must_cancel,
                lock_seconds=lone.lock_seconds,
            )
        except psycopg.Error as error:
            pause_seconds = backoff.seconds_after(error)
            if is_login_refused(error) or not is_transient(error):
                return self._end(lone, released(f"the runner cannot connect: {first_line(error)}"))
            return pause_seconds
        backoff.reset()
        if setback is None:
            self._reporter.note_done([lease.row])
            self._leases.forget([lease])
            return None
        if gives_way and isinstance(setback.error, psycopg.errors.QueryCanceled):
            return 0.0
        lone.spent_seconds += monotonic() - began
        return self._recover(lone, setback, limit_seconds)

    def _recover(self, lone: Lone, setback: Setback, limit_seconds: float) -> float | None:
        """End the job, or return the pause before its statements are sent again."""
        job = lone.job
        error = setback.error
        if job.lease.is_lost or (setback.at_completion and error.sqlstate == LEASE_LOST):
            self.report_lost(job)
            return None
        if is_transient(error) and self._runtime.stopped.is_set():
            return 0.0  # and is released then
        if is_transient(error) and lone.spent_seconds > limit_seconds:
            job_event(logging.ERROR, "handler_timeout", job.lease.row, limit_seconds=limit_seconds)
            reason = f"its writes took longer than {limit_seconds:g} s: {first_line(error)}"
            return self._end(lone, failed(f"HandlerTimeout: {reason}"))
        if error.sqlstate in CONFLICTS:
            pause_seconds = uniform(0, lone.lock_seconds)  # two jobs that blocked each other must not meet again
            lone.spent_seconds += pause_seconds
            lone.lock_seconds = min(2 * lone.lock_seconds, LONGEST_LOCK_SECONDS)
            return pause_seconds
        if is_transient(error):
            lone.transient_errors += 1
            if lone.transient_errors < MAX_TRANSIENT_ERRORS:
                return PAUSE_SECONDS
        elif setback.at_completion:
            return self._refused(lone, error)
        return self._end(lone, write_failed(error))

    def _refused(self, lone: Lone, error: psycopg.Error) -> float | None:
        """Deal with a refused completion as the completer does."""
        job = lone.job
        storable = without_unreadable_steps(job.lease, job.outcome, error)
        if storable is not None:
            job.outcome = storable
            return 0.0
        lone.refusals.record(error)
        if lone.refusals.is_exhausted:
            return self._end(lone, completion_refused(error))
        return PAUSE_SECONDS

    def _end(self, lone: Lone, outcome: Outcome) -> float | None:
        self._completer.end(lone.job.lease, outcome)
        return None
