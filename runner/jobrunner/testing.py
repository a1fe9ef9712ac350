"""Test helpers: call a handler, see what was enqueued, and run jobs in the test's own transaction."""

# An object that fits the form for an asynchronous driver fits the other as well. The first form wins.
# mypy: disable-error-code="overload-overlap"

from __future__ import annotations

import asyncio
import json
import logging
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from inspect import CO_COROUTINE, isasyncgen, isawaitable, iscoroutinefunction, isgenerator
from types import FrameType, SimpleNamespace
from typing import Any, Final, get_type_hints, overload

from jobrunner.client.default import awaited, is_django
from jobrunner.client.testing_queries import CLAIM, CLEAR, FAIL, FINISH, NOTHING, RELEASE, SAVE_STEPS, WAITING
from jobrunner.client.transaction import driver_connection, query
from jobrunner.errors import Cancelled
from jobrunner.execution.outcome import DONE, Verdict, encode_result, outcome_of, to_json
from jobrunner.job import Handler, Job
from jobrunner.kind import Asynchronous, Kind
from jobrunner.logs import JobLogger
from jobrunner.payload.decoding import load
from jobrunner.payload.encoding import dump

__all__ = ["FakeContext", "call", "clear", "enqueued", "run_due"]

_THEN: Final = datetime(2030, 1, 31, 12, tzinfo=UTC)
_JOB: Final = Job(1, 1, "test", None, 100, _THEN, {}, None, 1, 10, None, 0, "test", _THEN, _THEN, 0, 0, None)
_ENDINGS: Final = {Verdict.DONE: FINISH, Verdict.FAILED: FAIL, Verdict.RELEASED: RELEASE}


class FakeContext:
    """A `Context` for calling a handler directly. It stores nothing, so every call runs all steps.

    Args:
        transaction: The test's connection or session, which `ctx.connection()` and `ctx.chunk()` use.
        cancelled: Whether the handler has been told to stop.

    Example:
        call(ship_order, {"order_id": 7}, FakeContext(job_connection))
    """

    logger: Final[logging.LoggerAdapter[logging.Logger]] = JobLogger(logging.getLogger("jobrunner.handler"), {})
    stopping = False

    def __init__(self, transaction: Any = None, *, cancelled: bool = False) -> None:
        self._transaction = transaction
        self.cancelled = cancelled

    def connection(self) -> Any:
        """Return the driver's connection behind the test's connection or session."""
        return driver_connection(self._transaction)

    @contextmanager
    def chunk(self) -> Iterator[Any]:
        """Run a chunk in a savepoint of the test's transaction."""
        self.raise_if_cancelled()
        connection = self._chunk_connection()
        with connection.transaction():
            yield SimpleNamespace(connection=connection, finish=self._save_result)

    def step(self, name: str, function: Callable[[], object]) -> Any:
        """Call the function, and return its result as JSON would. In an async handler, await the call."""

        def saved(value: object) -> Any:
            text = to_json(value, f"the value of step {name!r}")
            self._save(name, text)
            return json.loads(text)

        async def run_async() -> Any:
            return json.loads(earlier) if earlier else saved(await awaited(function()))

        earlier = self._saved(name)
        if iscoroutinefunction(function) or _is_in_coroutine(sys._getframe(1)):
            return run_async()
        return json.loads(earlier) if earlier else saved(function())

    def progress(self, done: float, total: float | None = None, note: str | None = None) -> None:
        """Accept a progress report."""
        self._save("progress", to_json({"done": done, "total": total, "note": note}, "the progress"))

    def finish(self, session: Any, result: object = None) -> Any:
        """Accept the call, and leave the session's transaction alone. Await it for an asynchronous session."""
        self._save_result(result)
        return query(session, NOTHING, "", lambda rows: None)

    def raise_if_cancelled(self) -> None:
        """Raise `Cancelled` if `cancelled` is true."""
        if self.cancelled:
            raise Cancelled("the test cancelled the job")

    def _save_result(self, result: object = None) -> None:
        if (text := encode_result(result, self.logger)) is not None:
            self._save("result", text)

    def _chunk_connection(self) -> Any:
        return self.connection()

    def _saved(self, name: str) -> str | None:
        return None

    def _save(self, name: str, text: str) -> None:
        pass


class _Attempt(FakeContext):
    """The context of a job in `run_due`. It collects steps, progress and result, to store them when the job ends."""

    def __init__(self, transaction: Any, claimed: str, *, raise_errors: bool) -> None:
        super().__init__(transaction)
        row = json.loads(claimed)
        self.job = Job(**{name: load(hint, row[name]) for name, hint in get_type_hints(Job).items()})
        self._earlier_steps: dict[str, str] = row["steps"] or {}
        self._steps: dict[str, str] = {}
        self._raise_errors = raise_errors
        self._outcome = DONE
        self._savepoint = ExitStack()
        self._needs_savepoint = not raise_errors

    def connection(self) -> Any:
        connection = super().connection()
        if self._needs_savepoint:
            self._needs_savepoint = False
            self._savepoint.enter_context(connection.transaction())
        return connection

    @contextmanager
    def running(self) -> Iterator[Callable[[object], None]]:
        """Surround the handler, and yield the function that takes what it returns."""
        try:
            with self._savepoint:
                yield self._returned
        except Exception as error:
            if self._raise_errors:
                raise
            self._outcome = outcome_of(error)
            self._steps.pop("result", None)

    def end(self) -> Iterator[Any]:
        """Run the statements that end the job, and yield each answer."""
        ending = {
            "id": self.job.id,
            "lease_no": self.job.lease_no,
            "steps": list(self._steps.items()),
            "message": self._outcome.text,
            "retryable": self._outcome.retryable,
            "seconds": self._outcome.after_seconds,
        }
        if self._steps:
            yield query(self._transaction, SAVE_STEPS, dump(ending), list)
        yield query(self._transaction, _ENDINGS[self._outcome.verdict], dump(ending), list)

    def _returned(self, result: object) -> None:
        if isgenerator(result) or isasyncgen(result):
            raise TypeError("the handler returned a generator, so its code never ran: use return instead of yield")
        if "result" not in self._steps:
            self._save_result(result)

    def _chunk_connection(self) -> Any:
        return super().connection()  # a chunk outlasts a later failure

    def _saved(self, name: str) -> str | None:
        return self._steps.get(name) or self._earlier_steps.get(name)

    def _save(self, name: str, text: str) -> None:
        self._steps[name] = text


def call(handler: Handler | Kind[..., Any], payload: Mapping[str, Any], ctx: Any = None, /, **job: Any) -> Any:
    """Call a handler with its middleware, without a database, and return its result. Await that of an async handler.

    Args:
        handler: The handler.
        payload: Its arguments. They pass through JSON, as in a real job.
        ctx: The default is `FakeContext()`.
        **job: Fields of the `Job`.

    Raises:
        PayloadError: The payload does not fit the handler. The handler's own exceptions propagate too.

    Example:
        call(ship_order, {"order_id": 7}, attempts=3)
    """
    run = handler.handler() if isinstance(handler, Kind) else handler
    return run(_JOB._replace(payload=json.loads(dump(payload)), **job), ctx or FakeContext())


@overload
def enqueued(transaction: Asynchronous, kind: str | Kind[..., Any]) -> Coroutine[Any, Any, list[dict[str, Any]]]: ...
@overload
def enqueued(transaction: object, kind: str | Kind[..., Any]) -> list[dict[str, Any]]: ...
def enqueued(transaction: Any, kind: str | Kind[..., Any]) -> Any:
    """Return the payloads of a kind's pending jobs, oldest first.

    Args:
        transaction: The test's connection or session. Await the call if it is asynchronous.
        kind: The handler, or the name of its kind.

    Example:
        assert enqueued(session, ship_order) == [{"order_id": 7}]
    """
    name = kind.job_kind if isinstance(kind, Kind) else kind
    return query(transaction, WAITING, dump([name]), lambda payloads: [json.loads(each) for each in payloads])


def clear(transaction: Any) -> Any:
    """Delete every job in the database, for tests that commit. Kinds and schedules stay.

    Args:
        transaction: A connection or session of the login that installed the schema. Await the call if it is
            asynchronous.

    Example:
        self.addCleanup(clear, connection)
    """
    return query(transaction, CLEAR, "cleared by a test", lambda rows: None)


@overload
def run_due(
    transaction: Asynchronous, handlers: Mapping[str, Handler], *, raise_errors: bool = True
) -> Coroutine[Any, Any, list[Job]]: ...
@overload
def run_due(transaction: object, handlers: Mapping[str, Handler], *, raise_errors: bool = True) -> list[Job]: ...
def run_due(transaction: Any, handlers: Mapping[str, Handler], *, raise_errors: bool = True) -> Any:
    """Run due jobs in the test's transaction until none is left, and return them.

    That includes the jobs that they enqueue, and batch callbacks. Middleware runs, and results are stored.

    Args:
        transaction: The test's connection or session. If it is asynchronous, await the call; async handlers then
            run on the test's event loop.
        handlers: Your `Jobs`, or `jobrunner.django.handlers()`.
        raise_errors: If false, an exception retries, snoozes or dead-letters its job, as in a runner.

    Raises:
        Exception: Whatever a handler raises, unless `raise_errors` is false.

    Example:
        ship_order.enqueue(session, order_id=7)
        run_due(session, jobs)
    """
    ran: list[Job] = []

    def claim() -> Any:
        return query(transaction, CLAIM, dump(list(handlers)), list)

    def run(attempt: _Attempt) -> None:
        with attempt.running() as returned:
            result = handlers[attempt.job.job_kind](attempt.job, attempt)
            returned(_wait_for(result, transaction) if isawaitable(result) else result)

    async def run_async(attempt: _Attempt) -> None:
        with attempt.running() as returned:
            returned(await awaited(handlers[attempt.job.job_kind](attempt.job, attempt)))

    async def drain_async(claiming: Awaitable[list[str]]) -> list[Job]:
        while rows := await claiming:
            attempt = _Attempt(transaction, rows[0], raise_errors=raise_errors)
            await run_async(attempt)
            for answer in attempt.end():
                await answer
            ran.append(attempt.job)
            claiming = claim()
        return ran

    rows = claim()
    if isawaitable(rows):
        return drain_async(rows)
    while rows:
        attempt = _Attempt(transaction, rows[0], raise_errors=raise_errors)
        run(attempt)
        list(attempt.end())
        ran.append(attempt.job)
        rows = claim()
    return ran


def _is_in_coroutine(frame: FrameType) -> bool:
    """A running loop would prove nothing here, because an async test may call a plain handler."""
    while frame.f_back and frame.f_code.co_name in ("<listcomp>", "<dictcomp>", "<genexpr>"):
        frame = frame.f_back
    return bool(frame.f_code.co_flags & CO_COROUTINE)


def _wait_for(result: Awaitable[Any], transaction: Any) -> Any:
    if is_django(transaction):  # its ORM calls must come back to this thread, which has the test's transaction
        from asgiref.sync import async_to_sync

        return async_to_sync(awaited)(result)
    return asyncio.run(awaited(result))
