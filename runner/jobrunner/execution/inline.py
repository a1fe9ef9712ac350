"""Calls a handler without a runner, for `Kind.run` and for tests."""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import UTC, datetime
from inspect import CO_COROUTINE, isawaitable, iscoroutinefunction
from types import FrameType
from typing import TYPE_CHECKING, Any, Final

from jobrunner.client.default import awaited, is_django
from jobrunner.client.testing_queries import NOTHING
from jobrunner.client.transaction import driver_connection, query
from jobrunner.errors import Cancelled
from jobrunner.execution.outcome import await_result, encode_result, refuse_generator
from jobrunner.execution.steps import UNAWAITED, Steps, encode_progress
from jobrunner.execution.transactions import (
    JobChunk,
    require_may_write,
    require_no_transaction,
    require_no_writes,
    require_thread,
    running_loop,
)
from jobrunner.job import Job
from jobrunner.logs import JobLogger

if TYPE_CHECKING:
    from jobrunner.execution.inline_writes import InlineWrites

_LOGGER: Final = JobLogger(logging.getLogger("jobrunner.handler"), {})


@dataclass(slots=True)
class Attempt:
    """What a handler has done with its context so far."""

    saved: dict[str, str] = field(default_factory=dict)  # the JSON texts of its steps
    steps: Steps = field(default_factory=lambda: Steps(_LOGGER))
    progress: str | None = None
    result: str | None = None  # as given to finish()
    writes: InlineWrites | None = None
    writes_lock: threading.Lock = field(default_factory=threading.Lock)  # the handler's threads share `writes`
    jobs: int = 1  # more in a call of a bulk handler
    has_connection: bool = False
    in_chunk: bool = False
    has_finished: bool = False
    finished_in_chunk: bool = False  # a runner would have committed that, so no later error can fail the job
    loop: asyncio.AbstractEventLoop | None = None  # of an async handler
    is_untracked: bool = False  # the test has called the function itself, so nothing sees it return

    @property
    def is_on_event_loop(self) -> bool:
        return self.loop is not None and self.loop is running_loop()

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

    def run_writes(self, *, keep_transaction: bool = False) -> Any:
        """Run the recorded statements, because the job is completing. Returns an awaitable if that has to wait."""
        writes, self.writes = self.writes, None
        return None if writes is None else writes.run(keep_transaction=keep_transaction)

    async def await_handler(self, handler: Awaitable[object]) -> object:
        self.loop = asyncio.get_running_loop()
        return await await_result(handler)

    def check_return(self, result: object) -> None:
        """Raise if a runner would fail the attempt although the handler has returned."""
        refuse_generator(result)
        if self.steps.unawaited:
            raise RuntimeError(UNAWAITED)


# The attempt that `call` is running. It is not kept in the FakeContext, which a test may use for several at once.
_called: Final[ContextVar[Attempt | None]] = ContextVar("attempt", default=None)


class FakeContext:
    """A `Context` for calling a handler directly. It stores nothing, so every call runs all steps.

    With `call`, it also refuses what a runner would refuse, such as a step inside the job's transaction.

    Args:
        transaction: The test's connection or session, which `ctx.write()`, `ctx.connection()` and `ctx.chunk()` use.
            Without one, `ctx.write()` only checks its arguments.
        cancelled: Whether the handler has been told to stop.

    Example:
        call(ship_order, {"order_id": 7}, FakeContext(job_connection))
    """

    logger: Final[logging.LoggerAdapter[logging.Logger]] = _LOGGER
    stopping = False

    def __init__(self, transaction: Any = None, *, cancelled: bool = False) -> None:
        self._transaction = transaction
        self.cancelled = cancelled

    def write(self, sql: Any, params: Any = None) -> None:
        """Record a statement, which runs in the test's transaction when the handler returns, or outside `call` now."""
        from jobrunner.execution.inline_writes import InlineWrites  # it imports psycopg

        attempt = self._attempt()
        require_may_write(in_chunk=attempt.in_chunk, has_finished=attempt.has_finished)
        with attempt.writes_lock:
            writes = attempt.writes = attempt.writes or InlineWrites(self._get_transaction(), attempt.jobs)
        writes.add(sql, params)
        if attempt.is_untracked:
            writes.run_now()

    def connection(self) -> Any:
        """Return the driver's connection behind the test's connection or session."""
        attempt = self._attempt()
        if not attempt.has_connection:
            attempt.require_may_begin("connection()")
            attempt.has_connection = True
        return self._driver_connection()

    @contextmanager
    def chunk(self) -> Iterator[Any]:
        """Run a chunk in a savepoint of the test's transaction."""
        self.raise_if_cancelled()
        attempt = self._attempt()
        attempt.require_may_begin("chunk()")
        attempt.in_chunk = True
        try:
            chunk = JobChunk(self._driver_connection(), self.logger)
            with chunk.connection.transaction():
                yield chunk
                if chunk.finishes:
                    attempt.run_writes()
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
        require_no_writes(has_writes=attempt.writes is not None)
        attempt.result = encode_result(result, self.logger)
        attempt.has_finished = True
        return query(session, NOTHING, "", lambda rows: None)

    def raise_if_cancelled(self) -> None:
        """Raise `Cancelled` if `cancelled` is true."""
        if self.cancelled:
            raise Cancelled("the test cancelled the job")

    def _get_transaction(self) -> Any:
        return self._transaction

    def _driver_connection(self) -> Any:
        transaction = self._get_transaction()
        if is_django(transaction):
            transaction.ensure_connection()
        return driver_connection(transaction)

    def _attempt(self) -> Attempt:
        """Outside `call`, nothing shows where an attempt begins, so no use of the context affects the next."""
        return _called.get() or Attempt(is_untracked=True)


class InlineContext(FakeContext):
    """The context of `Kind.run`. It asks for the connection only if the handler does, because there may be none."""

    def __init__(self, get_transaction: Callable[[], Any]) -> None:
        super().__init__()
        self._find_transaction = get_transaction

    def _get_transaction(self) -> Any:
        return self._find_transaction()


def inline_job(job_kind: str, payload: dict[str, Any]) -> Job:
    """Return the `job` of `Kind.run`. Nothing retries the call, so its first attempt is also its last."""
    now = datetime.now(UTC)
    return Job(0, 0, job_kind, None, 100, now, payload, None, 1, 1, None, 0, "inline", now, now, 0, 0, None)


def run_attempt(run: Callable[[], Any], *, jobs: int = 1) -> Any:
    """Call a handler whose context is a `FakeContext`, as one attempt. Await the result of an async handler."""
    attempt = Attempt(jobs=jobs)

    async def finish_async(awaitable: Awaitable[object]) -> object:
        with _calling(attempt):
            result = await attempt.await_handler(awaitable)
        attempt.check_return(result)
        return await after(attempt.run_writes(), result)

    async def after(writing: object, result: object) -> object:
        await awaited(writing)
        return result

    with _calling(attempt):
        result = run()
    if isawaitable(result):
        return finish_async(result)
    attempt.check_return(result)
    writing = attempt.run_writes()
    return after(writing, result) if isawaitable(writing) else result


def discard_writes() -> None:
    """Drop the statements that the handler in `run_attempt` has recorded."""
    (_called.get() or Attempt()).writes = None


@contextmanager
def _calling(attempt: Attempt) -> Iterator[None]:
    token = _called.set(attempt)
    try:
        yield
    finally:
        _called.reset(token)


def _is_in_coroutine(frame: FrameType) -> bool:
    """A running loop would prove nothing here, because an async test may call a plain handler."""
    while frame.f_back and frame.f_code.co_name in ("<listcomp>", "<dictcomp>", "<genexpr>"):
        frame = frame.f_back
    return bool(frame.f_code.co_flags & CO_COROUTINE)
