"""The storage and connection of an attempt without a runner: memory, and the caller's transaction."""

import asyncio
import logging
import os
from collections.abc import Awaitable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Any, Final, Protocol, TypeVar

lazy import psycopg  # an application with another driver may lack it

from jobrunner.client.default import is_django
from jobrunner.client.transaction import driver_connection
from jobrunner.execution.attempt import ABORTED, Attempt, EarlyFinish, Transaction
from jobrunner.execution.bulk import NO_COMMIT
from jobrunner.execution.coroutines import running_loop
from jobrunner.execution.early_finish.completion import Completion
from jobrunner.execution.inline.queries import NOTHING
from jobrunner.execution.outcome import Outcome
from jobrunner.execution.workflows.atomic_blocks import before_lending
from jobrunner.model.job import CURRENT_RUN
from jobrunner.process.logs import JobLogger
lazy from jobrunner.execution.inline.session import Loan, run_writes  # it imports psycopg

T = TypeVar("T")

LOGGER: Final = JobLogger(logging.getLogger("jobrunner.handler"), {})


class LostAfterFinish(RuntimeError):
    """Tells a test what a job has lost. The job is done all the same, so a parent must not see it as a failure."""


class Caller(Protocol):
    """What stands in for the runner."""

    cancelled: bool
    stopping: bool
    _is_test: bool

    def _get_transaction(self) -> Any:
        """Return the caller's connection or session, or None."""

    def _get_signal(self, key: str, *, is_own: bool) -> Any:
        """Return a list with a signal's `result` and `decimals` as JSON text, or an empty one. It may be awaitable."""


class InlineAttempt(Attempt):
    """Serves one run of a handler in the caller's transaction.

    Attributes:
        saved: The JSON texts of its steps.
        lease_key: The ID and lease number of its job.
        last_progress: As JSON.
        is_job: Whether it stands for a job in a runner. If not, it is a part of its caller's work: it gets the caller's
            connection as it is, and leaves settings and deferred checks to the caller's commit.
        is_atomic: Whether a failure undoes the handler's writes, and leaves the caller's transaction usable.
        is_bulk: Whether it serves a call of a bulk handler.
        has_lent_connection: Whether the handler has asked for the caller's connection.
        late_error: What failed or was lost after the handler had finished its job.
    """

    def __init__(self, caller: Caller, *, is_job: bool = True, is_atomic: bool = False) -> None:
        self._pid = os.getpid()
        self.caller = caller
        self.saved: dict[str, str] = {}
        self.lease_key = (0, 0)
        self.last_progress: str | None = None
        self.is_job = is_job
        self.is_atomic = is_atomic
        self.is_bulk = False
        self.has_lent_connection = False
        self.late_error: Outcome | None = None
        self._loan: Loan | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._plain_chunk = ExitStack()  # has the savepoint of a chunk on a connection that is not lent

    @property
    def cancelled(self) -> bool:
        return self.caller.cancelled

    @property
    def stopping(self) -> bool:
        return self.caller.stopping

    @property
    def logger(self) -> logging.LoggerAdapter[logging.Logger]:
        return LOGGER

    @property
    def _is_in_test(self) -> bool:
        return self.caller._is_test

    # -- for the executor

    @contextmanager
    def stopping_for_repairs(self) -> Iterator[None]:
        """Let a refused argument end the run as in a runner, even if the handler catches the error."""
        token = CURRENT_RUN.set(self if self.is_job else CURRENT_RUN.get())
        try:
            yield
        finally:
            CURRENT_RUN.reset(token)

    async def on_loop(self, handler: Awaitable[T]) -> T:
        """Await an async handler."""
        self._loop = asyncio.get_running_loop()
        return await handler

    def close(self, outcome: Outcome) -> Outcome:
        steps = self._workflow and self._workflow.steps
        if steps and steps.blocks:
            steps.blocks.end_test_run()
        return super().close(outcome)

    def commit(self) -> Any:
        """End a run that has succeeded. Raises the error of a write. Returns an awaitable if that has to wait."""
        statements = self.writes.statements if self.writes else []
        if self.early_finish is EarlyFinish.COMMITTED:
            return None
        if self._loan is not None:
            self._loan.connection.on_commit = None
            return self._loan.commit(statements, ends_job=True)
        transaction = self.caller._get_transaction() if statements else None
        if transaction is None:
            return None
        return run_writes(transaction, statements, is_job=self.is_job, keep_transaction=self.is_atomic)

    def roll_back(self) -> None:
        """End a run that has failed."""
        if self._loan is not None:
            self._loan.connection.on_commit = None
            self._loan.roll_back(ends_job=True)

    # -- the connection

    @property
    def _is_on_event_loop(self) -> bool:
        return self._loop is not None and self._loop is running_loop()

    def _lend(self) -> Any:
        """Return the driver's connection behind the caller's. The runner's rules apply only to that of psycopg."""
        self.has_lent_connection = True
        if self._loan is None:
            connection = self._driver_connection()
            is_psycopg = any(base.__module__.partition(".")[0] == "psycopg" for base in type(connection).__mro__)
            if not (self.is_job and is_psycopg and issubclass(type(connection), psycopg.Connection)):
                return connection
            self._loan = Loan(connection)
        return self._loan.connection

    def _driver_connection(self) -> Any:
        transaction = self.caller._get_transaction()
        if is_django(transaction):
            transaction.ensure_connection()
        return driver_connection(transaction)

    def _begin(self) -> Any:
        connection = self._lend()
        if self._loan is not None:
            self._loan.connection.on_commit = _refuse_commit if self.is_bulk else self._loan.commit_early
            if self.is_atomic:
                self._loan.begin()
        return connection

    def _transaction_state(self) -> Transaction:
        return Transaction.OPEN if self._loan is None else self._loan.state

    def _begin_chunk(self) -> Any:
        connection = self._lend()
        before_lending()
        if self._loan is None:
            self._plain_chunk.enter_context(connection.transaction())
        else:
            self._loan.begin()
        return connection

    def _abort_chunk(self, error: BaseException) -> None:
        if self._loan is None:
            self._plain_chunk.__exit__(type(error), error, error.__traceback__)
        else:
            self._loan.roll_back(ends_job=False)

    def _commit_chunk(self) -> None:
        self._end_chunk(ends_job=False)

    def _commit_last_chunk(self, result: str | None) -> None:
        self._end_chunk(ends_job=True)

    def _end_chunk(self, *, ends_job: bool) -> None:
        if self._loan is None:
            with self._plain_chunk:
                if ends_job:
                    self.commit()
        elif self._loan.state is not Transaction.OPEN:
            self._loan.roll_back(ends_job=False)
            raise psycopg.OperationalError(ABORTED)
        else:
            self._loan.commit(self.writes.statements if self.writes and ends_job else (), ends_job=ends_job)

    def _finish_in(self, session: Any, result: str | None) -> Any:
        """Check only that the session has a transaction. Whoever has claimed the job finishes it."""
        return Completion(session, NOTHING, "", self._note_finish).run(None, may_block=False)

    # -- storage

    def _store_step(self, name: str, text: str | None) -> str | None:
        if text is not None:
            self.saved[str(name)] = text
        return self.saved.get(str(name))

    async def _store_step_async(self, name: str, text: str | None) -> str | None:
        return self._store_step(name, text)

    def _forget_steps(self, names: list[str]) -> None:
        for name in names:
            self.saved.pop(name, None)

    @property
    def _is_first_run(self) -> bool:
        return self.saved_history is None

    def _load_history(self) -> str:
        return self.saved_history or ""  # a test's claim brings all of it

    async def _load_history_async(self) -> str:
        return self._load_history()

    def _lease_key(self) -> tuple[int, int]:
        return self.lease_key

    def _store_progress(self, text: str) -> None:
        self.last_progress = text

    def _note_late(self, outcome: Outcome) -> None:
        self.late_error = replace(outcome, error=outcome.error or LostAfterFinish(outcome.text))
        if not self._is_in_test:
            LOGGER.error("error_after_finish: %s", outcome.text)

    def raise_late_error(self) -> None:
        """In a test, raise what a runner would only store with the job."""
        if self._is_in_test and self.late_error is not None and self.late_error.error is not None:
            raise self.late_error.error


def _refuse_commit() -> None:
    raise RuntimeError(NO_COMMIT)
