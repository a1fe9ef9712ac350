"""What a handler gets of its worker: transactions on the worker's connection, the last of which carries finish_job."""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeVar

import psycopg
from psycopg.pq import TransactionStatus

from jobrunner.db.backoff import passes
from jobrunner.db.call import first_line
from jobrunner.db.queries.worker import check_lease, finish_job, get_payload, save_step
from jobrunner.db.session import CommitLost
from jobrunner.db.transaction import FINISH, ask, require_open
from jobrunner.errors import Cancelled, LeaseLost, PermanentError
from jobrunner.handler.outcome import DONE, Outcome, Verdict, failed, released, to_json
from jobrunner.job import Job
from jobrunner.logs import job_event, job_logger
from jobrunner.worker.event_loop import refuse_blocking
from jobrunner.worker.leases import Lease
from jobrunner.worker.reporter import note_late_error
from jobrunner.worker.service import Service

T = TypeVar("T")

ABORTED: Final = "the handler left its transaction aborted: it swallowed the error of an SQL statement"
UNUSABLE: Final = "the connection of the job's transaction is closed or busy: what was written in it is lost"
LATE_RESULT: Final = "the job was finished before it had its result, which is lost: give it to chunk.finish()"
UNCOMMITTED: Final = "the last transaction of the handler was not committed: what was written in it is lost"


@dataclass(slots=True)
class JobChunk:
    """One transaction of a handler that commits more than once (job.Chunk)."""

    connection: psycopg.Connection[Any]  # in a transaction that began with check_lease
    finishes: bool = False
    result: str | None = None

    def finish(self, result: object = None) -> None:
        """Let the commit carry finish_job, and the result."""
        self.result = None if result is None else to_json(result, "the result")
        self.finishes = True


class JobContext:
    """What a worker lends a handler for the time of one job. What the methods promise is said in job.Context."""

    def __init__(self, lease: Lease, worker: Service, ttl_seconds: float) -> None:
        self._lease, self._session, self._ttl_seconds = lease, worker.session, ttl_seconds
        self._backoff, self._over = worker.backoff, worker.over
        self.returned = False  # the handler has: a thread of its own may still call
        self._used = False  # the handler got the connection
        self._open = False  # connection() began the transaction that carries finish_job
        self._chunk_open = False

    def job(self) -> Job:
        """The job as the handler gets it; a large payload did not come with the claim and is read only now."""
        row = self._lease.row
        if row.payload is None:
            read = get_payload(*self._lease.key)
            try:
                row = row._replace(payload=self._sit_out(lambda: self._session.run(read)))
            except psycopg.Error as error:
                raise PermanentError(f"the payload cannot be read: {first_line(error)}") from error
        return Job.from_row(row)

    def connection(self) -> psycopg.Connection[Any]:
        if not self._open or self._chunk_open or self._lease.finish_sent or self.returned:
            self._check_free("connection()")
            self._connection = self._sit_out(lambda: self._session.begin(self._ttl_seconds))
            self._open = True
        return self._connection

    @contextmanager
    def chunk(self) -> Iterator[JobChunk]:
        self._check_free("chunk()")
        lease = self._lease
        begin = partial(self._session.begin, self._ttl_seconds, check_lease(*lease.key))
        chunk = JobChunk(self._sit_out(begin))
        self._chunk_open = True
        try:
            yield chunk
        except BaseException:
            if not self.returned:  # or the transaction is that of another job
                self._session.rollback()
            raise
        finally:
            self._chunk_open = self.returned
        if chunk.finishes:
            self._finish(chunk.result)
        else:
            self._session.commit()

    def finish(self, session: Any) -> Any:
        lease = self._lease
        lease.finish_sent = False  # the application may have rolled back, and tries again
        self._check_free("finish()")
        require_open(session)
        return ask(session, FINISH, str([*lease.key]), lambda rows: setattr(lease, "finish_sent", True))

    def step(self, name: str, function: Callable[[], object]) -> Any:
        if name in ("progress", "result", "traceback"):
            raise PermanentError(f"a step cannot be called {name!r}: that is where the runner keeps the {name}")
        stored = self._save_step(name)
        if stored is None:
            stored = to_json(function(), f"the value of step {name!r}")
            self._save_step(name, stored)
        return json.loads(stored)

    def progress(self, done: float, total: float | None = None, note: str | None = None) -> None:
        """Leave it to the heartbeat to tell the database."""
        self._lease.progress = to_json({"done": done, "total": total, "note": note}, "the progress")

    @property
    def cancelled(self) -> bool:
        return self._lease.cancelled_at > 0

    def raise_if_cancelled(self) -> None:
        if self.cancelled:
            raise Cancelled("the lease is lost, the time is up, or the runner ends")

    @property
    def logger(self) -> logging.LoggerAdapter[logging.Logger]:
        return job_logger(self._lease.row)

    def settle(self, outcome: Outcome) -> Outcome | None:
        """Commit what the handler wrote with the end of its job; give what has still to be told, None = nothing."""
        lease = self._lease
        if self._open and self._session.status is TransactionStatus.IDLE:
            job_event(logging.ERROR, "handler_committed", lease.row)
        if outcome.result is not None and (lease.finished or lease.finish_sent):
            note_late_error(lease.row, failed(LATE_RESULT))
            outcome = DONE
        left: Outcome | None = outcome
        if lease.finished and not self._open:
            if outcome is not DONE:  # it comes too late to count
                note_late_error(lease.row, outcome)
            left = None
        elif outcome.verdict is Verdict.DONE and (self._chunk_open or lease.finish_sent):
            left = failed(UNCOMMITTED)
        elif outcome.verdict is Verdict.DONE and self._open and (left := self._commit(outcome)) is None:
            return None
        self.abandon()
        return left

    def abandon(self) -> None:
        """Leave a clean session behind: what was not committed is rolled back."""
        if self._used:
            self._session.rollback()

    def _commit(self, outcome: Outcome) -> Outcome | None:
        """Commit the handler's writes together with finish_job (S5.1); None = both hold."""
        status, lease = self._session.status, self._lease
        if status is TransactionStatus.IDLE:
            return outcome
        if status is not TransactionStatus.INTRANS:
            return failed(ABORTED if status is TransactionStatus.INERROR else UNUSABLE)
        try:
            self._finish(outcome.result)
        except (LeaseLost, CommitLost) as error:
            lease.finish_sent = False
            return failed(str(error))
        except psycopg.Error as error:
            # Refused by a deferred constraint, or the answer is lost: then fail_job tells whether it was committed.
            lease.finish_sent = error.sqlstate is None or error.sqlstate.startswith(("08", "57", "58"))
            text = f"{type(error).__name__} at commit: {error}"
            if passes(error) and not lease.finish_sent:  # it was not the job's fault, and nothing was committed
                return released(text, self._backoff.seconds_after(error))
            return failed(text)
        return None

    def _finish(self, result: str | None) -> None:
        """Commit the open transaction with the last progress, the result and the end of the job."""
        lease = self._lease
        if lease.progress is not lease.progress_told:
            self._session.add(save_step(*lease.key, name="progress", value=lease.progress))
        if result is not None:
            self._session.add(save_step(*lease.key, name="result", value=result))
        lease.finish_sent = True
        self._session.commit(finish_job(*lease.key))
        lease.finished = True

    def _save_step(self, name: str, value: str | None = None) -> str | None:
        """Store the value of a step in a transaction of its own, or read it."""
        self._check_free("step()")
        return self._sit_out(lambda: self._session.run(save_step(*self._lease.key, name=name, value=value)))

    def _sit_out(self, call: Callable[[], T]) -> T:
        """Make a call before which nothing was done, so that an outage is only a wait."""
        refuse_blocking()
        return self._backoff.sit_out(call, self._over, lambda: self.cancelled)

    def _check_free(self, what: str) -> None:
        """Refuse a second transaction beside an open one, or after the last."""
        if self.returned:
            raise RuntimeError(f"{what} after the handler has returned: it is for the time of one job")
        if self._open or self._chunk_open:
            raise RuntimeError(f"{what} inside another transaction of the job: use one of them")
        if self._lease.finish_sent:
            raise RuntimeError(f"{what} after the transaction that finished the job")
        self.raise_if_cancelled()
        self._used = True
