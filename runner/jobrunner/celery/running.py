"""Runs the job of a Celery task, and gives the job the task's outcome.

The queue repeats a job after a crash, and reports outcomes a moment late. Celery by default does neither. So each run
keeps a record with its job: that it has started, and then how it ended. A job that comes back reads the record first.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from typing import Any, Final

from jobrunner.celery import internals, messages
from jobrunner.celery.control import Revocation, find_revocation
from jobrunner.celery.current import RUN, Run, current_run
from jobrunner.celery.db import Database
from jobrunner.celery.internals import Delivery, Ending
from jobrunner.celery.interrupts import Reason, Stop, Watch
from jobrunner.celery.publishing import Publisher
from jobrunner.errors import PayloadError, PermanentError, RetryLater, Snooze
from jobrunner.execution.inline import InlineAttempt
from jobrunner.execution.outcome import VALUE_BYTES, clean
from jobrunner.job import Context, Job
from jobrunner.middleware import as_permanent

MAX_CRASHES: Final = 3  # of a task with acks_late, after the first
# A retry stays in its job only within these limits.
SPARE_ATTEMPTS: Final = 10
MAX_RETRY_SECONDS: Final = 24 * 3600  # the default max_delay
MAX_RETRY_BYTES: Final = 2**20

_watch: Final[ContextVar[Watch]] = ContextVar("celery_watch")


class State(StrEnum):
    """How far a job's latest run has come."""

    WAITING = "waiting"
    STARTED = "started"
    OVERRAN = "overran"  # its hard time limit, and did not stop
    DONE = "done"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Record:
    """What a job remembers of its latest run."""

    state: str = State.WAITING
    attempts: int = 0  # these two are the job's, at the time
    recoveries: int = 0
    crashes: int = 0
    is_redelivered: bool = False
    error: str = ""
    message: str | None = None  # that of the latest retry, which replaces the payload's


class Executor:
    """The handler of all task kinds of an application."""

    def __init__(self, app: Any, database: Database, publisher: Publisher) -> None:
        self.may_exit = False  # whether a task that does not stop may take the process with it
        self.app = app
        self.database = database
        self.publisher = publisher

    def run(self, job: Job, ctx: Context) -> Any:
        ctx.raise_if_cancelled()
        run = Run(job, ctx, messages.load(job.payload))
        if isinstance(ctx, InlineAttempt):
            run.test_transaction = ctx.caller._get_transaction()
        else:
            self.app.set_current()
        if run.message.task not in self.app.tasks:
            raise PayloadError(f"the task {run.message.task} is not registered in this runner: import its module")
        token = RUN.set(run)
        try:
            return _Attempt(self, run).perform()
        finally:
            RUN.reset(token)


class _Attempt:
    """One attempt of a job."""

    def __init__(self, executor: Executor, run: Run) -> None:
        self._executor = executor
        self._database = executor.database
        self._run = run
        self._job = job = run.job
        self._ran_before = bool(job.attempts > 1 or job.releases or job.recoveries)
        self._record = Record(**self._database.get_record(job)) if self._ran_before else Record()
        if self._record.message is not None:
            run.message = messages.load(asdict(self._record))

    def perform(self) -> Any:
        record = self._record
        if record.state == State.DONE:
            return None
        if record.state == State.FAILED:
            raise PermanentError(record.error)
        seconds = self._run.message.seconds_until_due()
        if record.message and record.recoveries != self._job.recoveries and seconds > 1:
            raise Snooze(seconds, "a crash came before its retry was scheduled")
        is_redelivered = record.is_redelivered or record.state == State.STARTED or self._job.recoveries > 0
        delivery = Delivery(self._executor.app, self._run.message, is_redelivered=is_redelivered)
        return self._conclude(self._deliver(delivery))

    def _deliver(self, delivery: Delivery) -> Ending:
        record = self._record
        job = self._job
        if self._find_revocation():
            return delivery.revoke()
        if record.state == State.OVERRAN:
            return delivery.time_out()
        if record.state == State.STARTED:
            # A shutdown changes neither number, and is not the task's fault.
            crashes = record.crashes + ((record.attempts, record.recoveries) != (job.attempts, job.recoveries))
            if not delivery.acks_late or crashes >= MAX_CRASHES:
                return delivery.lose()
            self._record = replace(record, crashes=crashes)
        if ending := delivery.receive():
            return ending
        if self._ran_before or not delivery.acks_late:
            self._save(State.STARTED, is_durable=True)
        return self._execute(delivery)

    def _execute(self, delivery: Delivery) -> Ending:
        watch = Watch(
            soft_seconds=delivery.soft_time_limit,
            hard_seconds=delivery.time_limit,
            may_exit=self._executor.may_exit,
            is_cancelled=lambda: self._run.ctx.cancelled,
            is_terminated=functools.partial(self._in_other_thread, self._is_terminated),
            on_overrun=functools.partial(self._in_other_thread, lambda: self._save(State.OVERRAN)),
        )
        token = _watch.set(watch)
        try:
            ending = delivery.execute(_around_body, _outside_body)
        except Stop:
            ending = None
        finally:
            watch.close()
            self._run.is_in_body = False
            _watch.reset(token)
        if watch.was_warned:
            delivery.note_soft_time_limit()
        return ending or self._after_stop(delivery, watch.reason)

    def _after_stop(self, delivery: Delivery, reason: Reason | None) -> Ending:
        self._run.retry = None
        if reason is Reason.TIME_LIMIT:
            return delivery.time_out()
        if reason is Reason.TERMINATED:
            revocation = self._find_revocation()
            return delivery.revoke(terminated=True, signal=revocation.signal if revocation else None)
        if self._database.is_cancelled(self._job):
            delivery.revoke(terminated=True)
        delivery.abandon()  # the job's next attempt decides
        self._run.ctx.raise_if_cancelled()
        raise AssertionError("a task was stopped without a reason")

    def _conclude(self, ending: Ending) -> Any:
        """Record the task's outcome, then return or raise it as the job's."""
        retry = self._run.retry
        if retry is not None and ending.is_retry and self._fits_this_job(retry):
            self._save(State.WAITING, message=retry.dump(), crashes=0, is_redelivered=False, is_durable=True)
            text = f"{type(ending.error).__name__}: {ending.error}" if ending.error else "the task asked for a retry"
            raise RetryLater(retry.seconds_until_due(), text) from ending.error
        if ending.is_requeued:
            self._save(State.WAITING, is_redelivered=True)
            raise Snooze(0, "the task was rejected with requeue")
        error = None if ending.error is None or (retry and ending.is_retry) else as_permanent(ending.error)

        def finish() -> None:
            if retry is not None:
                self._executor.publisher.enqueue(retry)
            self._save(State.FAILED if error else State.DONE, error=clean(error or ""), message=None)

        if retry is None:
            finish()
        else:
            self._database.atomically(finish)
        if error:
            raise error
        return "retried as a new job" if ending.is_retry and retry else _shown(ending)

    def _fits_this_job(self, retry: messages.Message) -> bool:
        current = self._run.message
        return (
            (retry.queue, retry.options) == (current.queue, current.options)
            and self._job.attempts + SPARE_ATTEMPTS < self._job.max_attempts
            and retry.seconds_until_due() <= MAX_RETRY_SECONDS
            and len(retry.dump()) <= MAX_RETRY_BYTES
        )

    def _save(self, state: State, *, is_durable: bool = False, **changes: Any) -> None:
        job = self._job
        self._record = replace(self._record, state=state, attempts=job.attempts, recoveries=job.recoveries, **changes)
        fields = {name: getattr(self._record, name) for name in Record.__slots__}
        self._database.save_record(job, fields, is_durable=is_durable)

    def _find_revocation(self) -> Revocation | None:
        return find_revocation(self._database, self._job, self._run.message)

    def _is_terminated(self) -> bool:
        revocation = self._find_revocation()
        return revocation is not None and revocation.terminate

    def _in_other_thread(self, call: Callable[[], Any]) -> Any:
        if self._run.test_transaction is not None:  # which belongs to the test's thread
            return None
        token = RUN.set(self._run)
        try:
            return call()
        finally:
            RUN.reset(token)


@contextmanager
def _around_body(task: Any) -> Iterator[None]:
    """Surround a task's own function, unless it was called directly or eagerly."""
    run = current_run()
    if run is None or run.is_in_body or task.name != run.message.task or internals.is_eager(task):
        yield
        return
    watch = _watch.get()
    try:
        run.is_in_body = True
        watch.open()
        yield
    finally:
        watch.close()
        run.is_in_body = False


@contextmanager
def _outside_body() -> Iterator[None]:
    """Surround `self.replace()`. It ends with an exception, which would roll back the task's transaction."""
    run = current_run()
    if run is None or not run.is_in_body:
        yield
        return
    run.is_in_body = False
    try:
        yield
    finally:
        run.is_in_body = True


def _shown(ending: Ending) -> Any:
    """Return the job's result, which is for the dashboard and for middleware: the task's own if it is small JSON."""
    if ending.result is None:
        return None
    try:
        text = json.dumps(ending.result, allow_nan=False)
    except (TypeError, ValueError, RecursionError):
        return clean(ending.summary)
    return ending.result if len(text) <= VALUE_BYTES and "\\u" not in text else clean(ending.summary)
