"""Commits the writes of jobs that cannot share a transaction, each in its own. Only an error here fails a job."""

import heapq
import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf
from random import uniform
from time import monotonic
from traceback import format_exc
from typing import Final

import psycopg

from jobrunner.db.call import first_line, lease_lost
from jobrunner.db.connect_failures import is_login_refused
from jobrunner.db.reconnect import Backoff, is_transient
from jobrunner.db.session import Session
from jobrunner.db.session_state import lock_limit
from jobrunner.errors import UNKNOWN_KIND
from jobrunner.execution.attempt import UNCOMMITTED
from jobrunner.execution.bulk import TIMEOUT_CODE
from jobrunner.execution.completion_retry import PAUSE_SECONDS, CompletionRetry
from jobrunner.execution.outcome import Outcome, failed, outcome_of, released, write_failed
from jobrunner.execution.workflows.waits import BAD_WAIT_SQLSTATES
from jobrunner.execution.writes import Writes
from jobrunner.process.logs import job_event, shared_event
from jobrunner.worker.finish.completer import Completer, completion_rejected
from jobrunner.worker.finish.final_steps import without_unreadable_steps
from jobrunner.worker.finish.writes.transaction import Cause, CommitFailure, Committed, commit
from jobrunner.worker.leases import Lease
from jobrunner.worker.runtime import Runtime

THREADS: Final = 8  # each has a connection
SLOW_THREADS: Final = THREADS - 1  # may run slow transactions, so that quick ones never wait for those
# These wait for a lock as long as it takes, and so keep their place in its queue. On the others, jobs take turns, so
# that a table which stays locked cannot hold up the slow jobs of other tables. Each turn is twice as long as the last.
UNTIMED_THREADS: Final = SLOW_THREADS - 1
FIRST_LOCK_SECONDS: Final = 0.2
LONGEST_PAUSE_SECONDS: Final = 2.0  # between turns; a completion waits for its job's row no longer than this either
IDLE_SECONDS: Final = 5.0  # an idle thread closes its connection after this long
QUICK_TIMEOUT_SECONDS: Final = 0.2  # statements that take longer are slow, and none is cancelled sooner
WAITING: Final = "the answer to the commit of its wait was lost"
MAX_TRANSIENT_ERRORS: Final = 3  # beyond that, the job's own statement is probably the cause


@dataclass(slots=True, eq=False)
class Uncommitted:
    """A job whose handler has returned, and whose writes wait for their commit."""

    lease: Lease
    outcome: Outcome
    writes: Writes
    returned_at: float = field(default_factory=monotonic)


@dataclass(slots=True, order=True)
class PendingCommit:
    """A job, and how its transactions have fared so far."""

    due_at: float
    job: Uncommitted = field(compare=False)
    retry: CompletionRetry = field(compare=False)
    spent_seconds: float = 0.0  # of the kind's timeout
    lock_seconds: float = FIRST_LOCK_SECONDS
    transient_errors: int = 0
    is_slow: bool = False


class LoneCommits:
    """A few threads, which start on demand and exit when idle. Safe to use from any thread."""

    def __init__(self, runtime: Runtime, completer: Completer, on_progress: Callable[[], None]) -> None:
        self.sessions = [Session(runtime.config.target, f"committer-{number + 1}") for number in range(THREADS)]
        self.reporting: set[Uncommitted] = set()  # committed, and being counted and logged
        self._runtime = runtime
        self._completer = completer
        self._on_progress = on_progress
        self._changed = threading.Condition()
        self._quick: list[PendingCommit] = []  # two heaps of waiting jobs
        self._slow: list[PendingCommit] = []
        self._slow_sessions: set[Session] = set()  # those in a slow job's transaction
        self._untimed_sessions: set[Session] = set()  # those that do not limit their waits for locks
        self._unused = list(self.sessions)
        self._count = 0  # waiting or in a transaction
        self._closed = False

    @property
    def backlog(self) -> int:
        """How many jobs exceed the threads. A few blocked jobs must not keep the runner from claiming others."""
        return max(0, self._count - THREADS)

    @property
    def is_idle(self) -> bool:
        return self._count == 0

    def submit(self, job: Uncommitted) -> None:
        report = partial(self._runtime.reporter.refusals.add, job.lease)
        retry = CompletionRetry(report, self._runtime.stopping, holds_transaction=False)
        with self._changed:
            if self._unused and self._count >= THREADS - len(self._unused):
                self._start_thread()
            if len(self._unused) == THREADS:
                self._completer.end(job.lease, released("the runner cannot start a thread"))
                return
            self._count += 1
            heapq.heappush(self._quick, PendingCommit(monotonic(), job, retry))
            self._changed.notify()

    def report_lost(self, job: Uncommitted) -> None:
        """Hand over a job without a valid lease. The completer finds out whether its commit went through."""
        self._completer.end(job.lease, failed(UNCOMMITTED) if job.outcome.waits is None else released(WAITING))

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
        while pending := self._next(session):
            try:
                pause_seconds = self._try(session, pending, backoff)
            except Exception:  # the heartbeat would keep the job running forever
                shared_event(logging.ERROR, "thread_died", thread=session.name, traceback=format_exc().rstrip())
                session.close()
                pause_seconds = self._end(
                    pending, failed("WorkerDied: an error in the runner ended the commit; see its log")
                )
            with self._changed:
                self.reporting.discard(pending.job)
                self._slow_sessions.discard(session)
                self._untimed_sessions.discard(session)
                if pause_seconds is None:
                    self._count -= 1
                else:
                    pending.due_at = monotonic() + pause_seconds
                    heapq.heappush(self._slow if pending.is_slow else self._quick, pending)
            self._on_progress()

    def _next(self, session: Session) -> PendingCommit | None:
        """Wait for a job that is due. None means that the thread is no longer needed."""
        idle_until = monotonic() + IDLE_SECONDS
        with self._changed:
            while not self._closed and (self._quick or self._slow or monotonic() < idle_until):
                due_at = inf if self._runtime.stopped.is_set() else monotonic()
                is_slow_due = bool(self._slow) and self._slow[0].due_at <= due_at
                if is_slow_due and self._admit(session, self._slow_sessions, SLOW_THREADS):
                    return heapq.heappop(self._slow)
                if self._quick and self._quick[0].due_at <= due_at:
                    return heapq.heappop(self._quick)
                self._changed.wait(QUICK_TIMEOUT_SECONDS)
            session.close()
            self._unused.append(session)
        return None

    def _admit(self, session: Session, sessions: set[Session], limit: int) -> bool:
        """Add a session to the slow or the untimed ones, if there is room."""
        with self._changed:
            if len(sessions) < limit:
                sessions.add(session)
            return session in sessions

    def _try(self, session: Session, pending: PendingCommit, backoff: Backoff) -> float | None:
        """Try the job's transaction once. Returns the pause before the next try, or None if the job has ended."""
        if self._runtime.stopped.is_set():
            return self._end(pending, released("the runner ends"))
        began = monotonic()
        try:
            result = self._commit(session, pending)
            if isinstance(result, CommitFailure) and result.cause is Cause.BAD_SESSION:
                raise result.error
        except psycopg.Error as error:
            pause_seconds = backoff.seconds_after(error)
            if is_login_refused(error) or not is_transient(error):
                return self._end(pending, released(f"the runner cannot connect: {first_line(error)}"))
            return pause_seconds
        backoff.reset()
        if isinstance(result, Committed):
            self.reporting.add(pending.job)
            self._runtime.reporter.note_stored([(pending.job.lease.row, pending.job.outcome)])
            self._runtime.leases.forget([pending.job.lease])
            return None
        has_given_way = pending.is_slow and session not in self._slow_sessions
        if has_given_way and isinstance(result.error, psycopg.errors.QueryCanceled):
            return 0.0
        pending.spent_seconds += monotonic() - began
        return self._recover(session, pending, result)

    def _commit(self, session: Session, pending: PendingCommit) -> Committed | CommitFailure:
        """Raises psycopg.Error if no transaction can begin, which is not the job's fault."""
        job = pending.job
        idle_seconds = self._runtime.kinds[job.lease.row.job_kind].stale_ttl_seconds
        is_untimed = self._admit(session, self._untimed_sessions, UNTIMED_THREADS)
        session.begin(idle_seconds, *([] if is_untimed else [lock_limit(pending.lock_seconds)]))
        began = monotonic()

        def must_cancel() -> bool:
            seconds = monotonic() - began
            if seconds <= QUICK_TIMEOUT_SECONDS:
                return False
            if not pending.is_slow:
                pending.is_slow = True
                self._admit(session, self._slow_sessions, SLOW_THREADS)
            gives_way = session not in self._slow_sessions
            is_late = pending.spent_seconds + seconds > self._limit_seconds(job)
            return gives_way or is_late or job.lease.is_lost or self._runtime.stopped.is_set()

        return commit(
            session,
            {job.lease: job.outcome},
            [job.writes.statements],
            idle_seconds=idle_seconds,
            lock_seconds=min(pending.lock_seconds, LONGEST_PAUSE_SECONDS),
            must_cancel=must_cancel,
        )

    def _limit_seconds(self, job: Uncommitted) -> float:
        return self._runtime.kinds[job.lease.row.job_kind].handler_timeout_seconds or inf

    def _recover(self, session: Session, pending: PendingCommit, failure: CommitFailure) -> float | None:
        """End the job, or return the pause before its statements are sent again."""
        job = pending.job
        error = failure.error
        if failure.has_purged_job:
            return self._end(pending, outcome_of(lease_lost(error)))
        if job.lease.is_lost or failure.cause is Cause.LEASE_LOST:
            self.report_lost(job)
            return None
        if failure.cause is Cause.STATEMENT:
            return self._end(pending, write_failed(error))
        if failure.cause is Cause.REJECTED:
            return self._rejected(session, pending, error)
        if self._runtime.stopped.is_set():
            return 0.0  # and is released then
        limit_seconds = self._limit_seconds(job)
        if pending.spent_seconds > limit_seconds:
            job_event(logging.ERROR, "handler_timeout", job.lease.row, limit_seconds=limit_seconds)
            reason = f"its writes took longer than {limit_seconds:g} s: {first_line(error)}"
            return self._end(pending, failed(f"{TIMEOUT_CODE}: {reason}"))
        if failure.cause is Cause.CONFLICT:
            # Two jobs that blocked each other must not meet again.
            pause_seconds = uniform(0, min(pending.lock_seconds, LONGEST_PAUSE_SECONDS))
            pending.spent_seconds += pause_seconds
            pending.lock_seconds *= 2
            pending.is_slow = pending.is_slow or failure.in_write
            return pause_seconds
        pending.transient_errors += 1
        if pending.transient_errors < MAX_TRANSIENT_ERRORS:
            return PAUSE_SECONDS
        return self._end(pending, write_failed(error))

    def _rejected(self, session: Session, pending: PendingCommit, error: psycopg.Error) -> float | None:
        """Deal with a rejected completion as the completer does."""
        job = pending.job
        storable = without_unreadable_steps(session, job.lease, job.outcome, error)
        if storable is not None:
            job.outcome = storable
            return 0.0
        if job.outcome.waits is not None and (error.sqlstate or "").startswith(BAD_WAIT_SQLSTATES):
            return self._end(pending, _wait_refused(job.outcome, error))
        pending.retry.record(error)
        if pending.retry.is_exhausted:
            return self._end(pending, completion_rejected(error))
        return PAUSE_SECONDS

    def _end(self, pending: PendingCommit, outcome: Outcome) -> float | None:
        self._completer.end(pending.job.lease, outcome)
        return None


def _wait_refused(waiting: Outcome, error: psycopg.Error) -> Outcome:
    """Only an unknown kind is worth a retry: a deployment may be about to register it."""
    text = " ".join(filter(None, [f"{error.diag.message_primary}.", error.diag.message_hint]))
    return replace(failed(f"wait {waiting.text!r} was refused: {text}"), retryable=error.sqlstate == UNKNOWN_KIND)
