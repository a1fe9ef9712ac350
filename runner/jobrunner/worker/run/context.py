"""The runner's implementation of `Context`: a job's transactions, steps and progress."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, Final, TypeVar

import psycopg
from psycopg.pq import TransactionStatus

from jobrunner.db.backoff import Backoff, is_login_refused, is_transient
from jobrunner.db.call import Call, first_line
from jobrunner.db.queries.worker import check_lease, finish_job, get_payload, get_step, save_step
from jobrunner.db.session import CommitLost, Session
from jobrunner.errors import Cancelled, LeaseLost, PermanentError
from jobrunner.execution.completion import Completion
from jobrunner.execution.outcome import DONE, Outcome, Verdict, encode_result, failed, released
from jobrunner.execution.refusals import Refusals
from jobrunner.execution.steps import UNAWAITED, Steps, encode_progress, final_steps
from jobrunner.execution.transactions import (
    JobChunk,
    require_may_write,
    require_no_transaction,
    require_no_writes,
    require_thread,
)
from jobrunner.execution.writes import Writes, write_failed
from jobrunner.job import ClaimedRow
from jobrunner.logs import job_event, job_logger
from jobrunner.worker.commit.lone_commits import UNCOMMITTED
from jobrunner.worker.leases import Lease
from jobrunner.worker.reporter import note_late_error, note_refused
from jobrunner.worker.runtime import Runtime

T = TypeVar("T")

ABORTED: Final = "the handler left its transaction aborted: it swallowed the error of an SQL statement"
UNUSABLE: Final = "the connection of the job's transaction is closed or busy: its writes are lost"
LATE_RESULT: Final = (
    "the result was returned after the job had finished, and is lost: "
    "give it to chunk.finish() or ctx.finish(session, result)"
)


class JobContext:
    """Serves one run of one job. `Context` documents the methods that handlers call."""

    def __init__(self, lease: Lease, session: Session, runtime: Runtime, ttl_seconds: float) -> None:
        self.has_used_connection = False  # if not, `settle` and `rollback` never block
        self.writes: Writes | None = None
        self._lock = threading.Lock()  # the handler's threads must all add to the same `writes`
        self._lease = lease
        self._session = session
        self._runtime = runtime
        self._ttl_seconds = ttl_seconds
        self._connection: psycopg.Connection[Any] | None = None  # set once connection() has begun a transaction
        self._in_chunk = False
        self._finish_attempted = False  # with finish(): returning no longer suffices to complete the job
        self._closed = False
        self._login_error: str | None = None
        self._steps: Steps | None = None  # these two are created on demand, because most jobs need neither
        self._refusals: Refusals | None = None

    # -- for the handler

    def write(self, sql: Any, params: Any = None) -> None:
        self._require_running("write()")
        require_may_write(in_chunk=self._in_chunk, has_finished=self._lease.finish_sent)
        with self._lock:
            writes = self.writes = self.writes or Writes(len(self._lease.jobs))
        writes.add(sql, params)

    def connection(self) -> psycopg.Connection[Any]:
        if self._connection is None or self._closed:
            self._borrow_connection("connection()")
            self._connection = self._retry(lambda: self._session.begin(self._ttl_seconds))
            self._session.on_commit(self._commit_early)
        return self._connection

    @contextmanager
    def chunk(self) -> Iterator[JobChunk]:
        self._borrow_connection("chunk()")
        connection = self._retry(lambda: self._session.begin(self._ttl_seconds, check_lease(*self._lease.key)))
        chunk = JobChunk(connection, self.logger)
        self._in_chunk = True
        try:
            yield chunk
            if chunk.finishes and self.writes is not None and not self._closed:
                self._session.write(self.writes.statements)
        except BaseException:
            if not self._closed:  # otherwise the session may be serving another job
                self._session.rollback()
            raise
        finally:
            if not self._closed:
                self._in_chunk = False
        self._require_running("the end of a chunk")
        if chunk.finishes:
            self._finish_chunk(chunk.result)
        else:
            self._session.commit()

    def finish(self, session: Any, result: object = None) -> Any:
        lease = self._lease
        lease.finish_sent = False  # the application may have rolled back in order to try again
        self._require_no_transaction("finish()")
        require_no_writes(has_writes=self.writes is not None)
        steps = final_steps(lease.progress, encode_result(result, self.logger))
        completion = Completion(session, lease.key, steps, self._note_finish)
        return completion.run(self._get_refusals(), may_block=not self._runtime.event_loop.is_current)

    def step(self, name: str, function: Callable[[], object]) -> Any:
        self._steps = self._steps or Steps(self.logger)
        if self._runtime.event_loop.is_current or iscoroutinefunction(function):
            return self._steps.run_async(name, function, self._store_step_async)
        return self._steps.run(name, function, self._store_step)

    def progress(self, done: float, total: float | None = None, note: str | None = None) -> None:
        self._lease.progress = encode_progress(done, total, note)

    @property
    def cancelled(self) -> bool:
        return self._lease.cancelled_at > 0

    def raise_if_cancelled(self) -> None:
        if self.cancelled:
            raise Cancelled("the job was cancelled, timed out or lost its lease, or the runner is shutting down")

    @property
    def logger(self) -> logging.LoggerAdapter[logging.Logger]:
        return job_logger(self._lease.row)

    @property
    def stopping(self) -> bool:
        return self._runtime.stopping.is_set()

    # -- for the executor

    def load(self, session: Session | None = None) -> ClaimedRow:
        """Return the job with its payload. A large payload does not come with the claim, and is read only now."""
        if self._lease.cancelled_at:  # while it waited for a thread or a blocked event loop
            raise Cancelled("the job was cancelled before its handler started")
        row = self._lease.row
        return self._with_payload(row, session) if row.payload is None else row

    def _with_payload(self, row: ClaimedRow, session: Session | None) -> ClaimedRow:
        try:
            return row._replace(payload=self._query(get_payload(row.id, row.lease_no), session))
        except psycopg.Error as error:
            raise PermanentError(f"the payload cannot be read: {first_line(error)}") from error

    async def load_async(self) -> ClaimedRow:
        return await self._runtime.shared_sessions.run(self.load)

    def close(self, outcome: Outcome) -> Outcome:
        """Refuse further calls: the handler has returned, but a thread that it started may live on.

        If it has an open transaction, its recorded writes join that now, while its timeout can still stop them.
        """
        self._closed = True
        if self._connection is None:
            return outcome
        self._session.on_commit(None)
        if self.writes and outcome.verdict is Verdict.DONE and self._session.status is TransactionStatus.INTRANS:
            try:
                self._session.write(self.writes.statements)
            except psycopg.Error as error:
                return write_failed(error)
        return outcome

    def settle(self, outcome: Outcome) -> Outcome | None:
        """Commit or roll back the handler's writes. Returns what is still to be reported, or None if it is done."""
        lease = self._lease
        outcome = self._review(outcome)
        if not (self.has_used_connection or self._finish_attempted or lease.finished):
            return outcome
        if self._connection is not None and self._session.status is TransactionStatus.IDLE:
            job_event(logging.ERROR, "handler_committed", lease.row)
        elif self._connection is not None and outcome.verdict is Verdict.DONE:
            failure = self._commit(outcome.result)
            if failure is None:
                return None
            outcome = failure
        self.rollback()
        if lease.finished and self._connection is None:
            if outcome is not DONE:
                note_late_error(lease.row, outcome)
            return None
        if outcome.verdict is Verdict.DONE and (self._in_chunk or self._finish_attempted or lease.finish_sent):
            return failed(UNCOMMITTED)  # unless the completer finds that the application has committed
        return outcome

    def rollback(self) -> None:
        """Discard uncommitted writes, and leave the session clean for the next job."""
        if self.has_used_connection:
            self._session.rollback()

    # -- completion

    def _review(self, outcome: Outcome) -> Outcome:
        """Correct the handler's outcome with what only the context knows."""
        if self._login_error is not None and outcome.verdict is Verdict.FAILED:
            return released(self._login_error)
        if self._steps is not None and self._steps.unawaited and outcome.verdict is Verdict.DONE:
            return failed(UNAWAITED)
        if outcome.result is not None and (self._lease.finished or self._lease.finish_sent):
            note_late_error(self._lease.row, failed(LATE_RESULT))
            return DONE
        return outcome

    def _commit(self, result: str | None) -> Outcome | None:
        """Commit the handler's writes together with the job's completion. Returns an outcome only if that fails."""
        lease = self._lease
        status = self._session.status
        if status is not TransactionStatus.INTRANS:
            return failed(ABORTED if status is TransactionStatus.INERROR else UNUSABLE)
        try:
            self._commit_and_finish(result)
        except (LeaseLost, CommitLost) as error:
            lease.finish_sent = False
            return failed(str(error))
        except psycopg.Error as error:
            # If the answer was lost, the completer finds out whether the commit went through.
            lease.finish_sent = error.sqlstate is None or error.sqlstate.startswith(("08", "57", "58"))
            text = f"{type(error).__name__} at commit: {error}"
            if is_transient(error) and not lease.finish_sent:  # nothing was committed, through no fault of the job
                return released(text, self._runtime.commit_backoff.seconds_after(error))
            return failed(text)
        lease.finished = True
        self._runtime.commit_backoff.reset()
        return None

    def _note_finish(self, accepted: bool) -> None:
        self._finish_attempted = True
        self._lease.finish_sent = accepted

    def _get_refusals(self) -> Refusals:
        lease = self._lease
        if self._refusals is None:
            self._refusals = Refusals(
                partial(note_refused, lease), self._runtime.stopping, lambda: lease.cancelled_at > 0
            )
        return self._refusals

    def _finish_chunk(self, result: str | None) -> None:
        """Commit the open transaction with the last progress, the result and the job's completion."""
        self._lease.finish_sent = True
        self._commit_and_finish(result)
        self._lease.finished = True

    def _commit_and_finish(self, result: str | None) -> None:
        key = self._lease.key
        steps = final_steps(self._lease.progress, result)
        saves = [save_step(*key, name=name, value=value) for name, value in steps.items()]
        self._session.commit_with_retries(saves, finish_job(*key), self._ttl_seconds, self._get_refusals())

    def _commit_early(self) -> None:
        """Serve `connection.commit()`: commit only while the lease is valid, then begin a new transaction."""
        job_event(logging.ERROR, "handler_committed", self._lease.row, remedy="use ctx.chunk() to commit in parts")
        self._session.commit_and_continue(self._ttl_seconds, check_lease(*self._lease.key))

    # -- steps

    def _store_step(self, name: str, value: str | None) -> str | None:
        return self._query(self._step_call(name, value))

    async def _store_step_async(self, name: str, value: str | None) -> str | None:
        return await self._query_async(self._step_call(name, value))

    def _step_call(self, name: str, value: str | None) -> Call[str | None]:
        """Return the call that saves a step or, without a value, reads it."""
        self._require_no_transaction("step()")
        if value is None:
            return get_step(*self._lease.key, name=name)
        return save_step(*self._lease.key, name=name, value=value)

    # -- connections

    def _query(self, call: Call[T], session: Session | None = None) -> T:
        return self._retry(lambda: (session or self._session).run(call))

    async def _query_async(self, call: Call[T]) -> T:
        return await self._runtime.shared_sessions.run(lambda session: self._query(call, session))

    def _retry(self, call: Callable[[], T]) -> T:
        """Wait out an outage. Only for calls that are safe to repeat."""
        try:
            return Backoff(self._runtime.outages).retry_transient(call, self._runtime.stopped, lambda: self.cancelled)
        except psycopg.Error as error:
            if is_login_refused(error):
                self._login_error = f"the runner cannot log in: {first_line(error)}"
            raise

    def _borrow_connection(self, what: str) -> None:
        self._require_no_transaction(what)
        require_thread(is_on_event_loop=self._runtime.event_loop.is_current)
        self.has_used_connection = True

    def _require_no_transaction(self, what: str) -> None:
        self._require_running(what)
        is_open = self._connection is not None or self._in_chunk
        require_no_transaction(what, is_open=is_open, has_finished=self._lease.finish_sent)
        self.raise_if_cancelled()

    def _require_running(self, what: str) -> None:
        if self._closed:
            raise RuntimeError(f"{what} after the handler has returned: a context is valid for one run only")
