"""Test helpers: call a handler, see what was enqueued, and run jobs in the test's own transaction."""

# An argument that matches the overload for asynchronous drivers also matches the next one. The first match wins.
# mypy: disable-error-code="overload-overlap"

from __future__ import annotations

import asyncio
import json
import logging
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import UTC, datetime
from inspect import CO_COROUTINE, isawaitable, iscoroutinefunction
from types import FrameType
from typing import Any, Final, get_type_hints, overload

from jobrunner.client.default import awaited, is_django
from jobrunner.client.testing_queries import CLAIM, CLEAR, FAIL, FINISH, NOTHING, RELEASE, SAVE_STEPS, WAITING
from jobrunner.client.transaction import driver_connection, query
from jobrunner.errors import Cancelled
from jobrunner.execution.outcome import (
    DONE,
    Verdict,
    await_result,
    encode_result,
    outcome_of,
    outcome_of_result,
    refuse_generator,
)
from jobrunner.execution.steps import UNAWAITED, Steps, encode_progress, final_steps
from jobrunner.execution.transactions import JobChunk, require_no_transaction, require_thread
from jobrunner.job import Handler, Job
from jobrunner.kind import Asynchronous, Kind
from jobrunner.logs import JobLogger
from jobrunner.payload.decoding import load
from jobrunner.payload.encoding import dump

__all__ = ["FakeContext", "call", "clear", "enqueued", "run_due"]

_THEN: Final = datetime(2030, 1, 31, 12, tzinfo=UTC)
_JOB: Final = Job(1, 1, "test", None, 100, _THEN, {}, None, 1, 10, None, 0, "test", _THEN, _THEN, 0, 0, None)
_ENDINGS: Final = {Verdict.DONE: FINISH, Verdict.FAILED: FAIL, Verdict.RELEASED: RELEASE}
_LOGGER: Final = JobLogger(logging.getLogger("jobrunner.handler"), {})


@dataclass(slots=True)
class _Attempt:
    """What a handler has done with its context so far."""

    saved: dict[str, str] = field(default_factory=dict)  # the JSON texts of its steps
    steps: Steps = field(default_factory=lambda: Steps(_LOGGER))
    progress: str | None = None
    result: str | None = None  # as given to finish()
    has_connection: bool = False
    in_chunk: bool = False
    has_finished: bool = False
    finished_in_chunk: bool = False  # a runner would have committed that, so no later error can fail the job
    loop: asyncio.AbstractEventLoop | None = None  # of an async handler

    @property
    def is_on_event_loop(self) -> bool:
        return self.loop is not None and self.loop is _running_loop()

    def require_no_transaction(self, what: str) -> None:
        require_no_transaction(what, is_open=self.has_connection or self.in_chunk, has_finished=self.has_finished)

    def require_may_begin(self, what: str) -> None:
        self.require_no_transaction(what)
        require_thread(is_on_event_loop=self.is_on_event_loop)

    def store(self, name: str, text: str | None) -> str | None:
        self.require_no_transaction("step()")
        if text is not None:
            self.saved[str(name)] = text
        return self.saved.get(str(name))

    async def store_async(self, name: str, text: str | None) -> str | None:
        return self.store(name, text)

    async def await_handler(self, handler: Awaitable[object]) -> object:
        self.loop = asyncio.get_running_loop()
        return await await_result(handler)

    def check_return(self, result: object) -> None:
        """Raise if a runner would fail the attempt although the handler has returned."""
        refuse_generator(result)
        if self.steps.unawaited:
            raise RuntimeError(UNAWAITED)


# The attempt that `call` is running. It is not kept in the FakeContext, which a test may use for several at once.
_called: Final[ContextVar[_Attempt | None]] = ContextVar("attempt", default=None)


class FakeContext:
    """A `Context` for calling a handler directly. It stores nothing, so every call runs all steps.

    With `call`, it also refuses what a runner would refuse, such as a step inside the job's transaction.

    Args:
        transaction: The test's connection or session, which `ctx.connection()` and `ctx.chunk()` use.
        cancelled: Whether the handler has been told to stop.

    Example:
        call(ship_order, {"order_id": 7}, FakeContext(job_connection))
    """

    logger: Final[logging.LoggerAdapter[logging.Logger]] = _LOGGER
    stopping = False

    def __init__(self, transaction: Any = None, *, cancelled: bool = False) -> None:
        self._transaction = transaction
        self.cancelled = cancelled

    def connection(self) -> Any:
        """Return the driver's connection behind the test's connection or session."""
        attempt = self._attempt()
        if not attempt.has_connection:
            attempt.require_may_begin("connection()")
            attempt.has_connection = True
        return driver_connection(self._transaction)

    @contextmanager
    def chunk(self) -> Iterator[Any]:
        """Run a chunk in a savepoint of the test's transaction."""
        self.raise_if_cancelled()
        attempt = self._attempt()
        attempt.require_may_begin("chunk()")
        attempt.in_chunk = True
        try:
            chunk = JobChunk(driver_connection(self._transaction), self.logger)
            with chunk.connection.transaction():
                yield chunk
        finally:
            attempt.in_chunk = False
        if chunk.finishes:
            attempt.result = chunk.result
            attempt.has_finished = True
            attempt.finished_in_chunk = True

    def step(self, name: str, function: Callable[[], object]) -> Any:
        """Call the function, and return its result as JSON would. In an async handler, await the call."""
        attempt = self._attempt()
        if iscoroutinefunction(function) or attempt.is_on_event_loop or _is_in_coroutine(sys._getframe(1)):
            return attempt.steps.run_async(name, function, attempt.store_async)
        return attempt.steps.run(name, function, attempt.store)

    def progress(self, done: float, total: float | None = None, note: str | None = None) -> None:
        """Accept a progress report."""
        self._attempt().progress = encode_progress(done, total, note)

    def finish(self, session: Any, result: object = None) -> Any:
        """Accept the call, and leave the session's transaction alone. Await it for an asynchronous session."""
        attempt = self._attempt()
        attempt.has_finished = attempt.finished_in_chunk  # the application may have rolled back in order to try again
        attempt.require_no_transaction("finish()")
        attempt.result = encode_result(result, self.logger)
        attempt.has_finished = True
        return query(session, NOTHING, "", lambda rows: None)

    def raise_if_cancelled(self) -> None:
        """Raise `Cancelled` if `cancelled` is true."""
        if self.cancelled:
            raise Cancelled("the test cancelled the job")

    def _attempt(self) -> _Attempt:
        """Outside `call`, nothing shows where an attempt begins, so no use of the context affects the next."""
        return _called.get() or _Attempt()


class _ClaimedJob(FakeContext):
    """The context of a job in `run_due`. Steps, progress and result are stored when the job ends."""

    def __init__(self, transaction: Any, claimed: str, *, raise_errors: bool) -> None:
        super().__init__(transaction)
        row = json.loads(claimed)
        self.job = Job(**{name: load(hint, row[name]) for name, hint in get_type_hints(Job).items()})
        self._earlier_steps: dict[str, str] = row["steps"] or {}
        self.attempt = _Attempt(dict(self._earlier_steps))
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
        except BaseException as error:
            if self._raise_errors or _interrupts_test(error):
                raise
            if not self.attempt.finished_in_chunk:
                self._outcome = outcome_of(error)

    def end(self) -> Iterator[Any]:
        """Run the statements that end the job, and yield each answer."""
        attempt = self.attempt
        outcome = self._outcome
        # What a handler returns after it has finished its job comes too late.
        result = attempt.result if attempt.has_finished and outcome.verdict is Verdict.DONE else outcome.result
        steps = {name: text for name, text in attempt.saved.items() if name not in self._earlier_steps}
        steps |= final_steps(attempt.progress, result, outcome.traceback)
        ending = {
            "id": self.job.id,
            "lease_no": self.job.lease_no,
            "steps": list(steps.items()),
            "message": outcome.text,
            "retryable": outcome.retryable,
            "seconds": outcome.after_seconds,
        }
        if steps:
            yield query(self._transaction, SAVE_STEPS, dump(ending), list)
        yield query(self._transaction, _ENDINGS[outcome.verdict], dump(ending), list)

    def _returned(self, result: object) -> None:
        self.attempt.check_return(result)
        self._outcome = outcome_of_result(result, self)

    def _attempt(self) -> _Attempt:
        return self.attempt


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
    attempt = _Attempt()

    async def finish_async(awaitable: Awaitable[object]) -> object:
        with _calling(attempt):
            result = await attempt.await_handler(awaitable)
        attempt.check_return(result)
        return result

    with _calling(attempt):
        result = run(_JOB._replace(payload=json.loads(dump(payload)), **job), ctx or FakeContext())
    if isawaitable(result):
        return finish_async(result)
    attempt.check_return(result)
    return result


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

    def run(ctx: _ClaimedJob) -> None:
        with ctx.running() as returned:
            result = handlers[ctx.job.job_kind](ctx.job, ctx)
            returned(_wait_for(ctx.attempt.await_handler(result), transaction) if isawaitable(result) else result)

    async def run_async(ctx: _ClaimedJob) -> None:
        with ctx.running() as returned:
            result = handlers[ctx.job.job_kind](ctx.job, ctx)
            returned(await ctx.attempt.await_handler(result) if isawaitable(result) else result)

    async def drain_async(claiming: Awaitable[list[str]]) -> list[Job]:
        while rows := await claiming:
            ctx = _ClaimedJob(transaction, rows[0], raise_errors=raise_errors)
            await run_async(ctx)
            for answer in ctx.end():
                await answer
            ran.append(ctx.job)
            claiming = claim()
        return ran

    rows = claim()
    if isawaitable(rows):
        return drain_async(rows)
    while rows:
        ctx = _ClaimedJob(transaction, rows[0], raise_errors=raise_errors)
        run(ctx)
        list(ctx.end())
        ran.append(ctx.job)
        rows = claim()
    return ran


@contextmanager
def _calling(attempt: _Attempt) -> Iterator[None]:
    token = _called.set(attempt)
    try:
        yield
    finally:
        _called.reset(token)


def _interrupts_test(error: BaseException) -> bool:
    """Recognize Ctrl-C, `pytest.fail` and the like. Unlike `sys.exit`, they are not failures of the handler."""
    if isinstance(error, asyncio.CancelledError):
        task = asyncio.current_task() if _running_loop() else None
        return task is not None and task.cancelling() > 0
    return not isinstance(error, Exception | SystemExit)


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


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
