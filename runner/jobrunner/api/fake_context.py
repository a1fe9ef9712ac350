"""Calls a handler as a function, for `Kind.run` and `jobrunner.testing.call`."""

import logging
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from datetime import UTC, datetime
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, isasyncgen, isawaitable, iscoroutine, isgenerator
from types import FrameType
from typing import Any, Final
from uuid import UUID

from jobrunner.client.default import awaited
from jobrunner.client.queries import GET_SIGNAL
from jobrunner.client.transaction import query
from jobrunner.context import LocalTokens
from jobrunner.errors import ungrouping
from jobrunner.execution.inline import LOGGER
from jobrunner.execution.inline_waits import DirectAttempt
from jobrunner.execution.outcome import DONE, Outcome, Verdict, await_result
from jobrunner.execution.task_state import RECORDED
from jobrunner.execution.unfinished import raise_if_unfinished
from jobrunner.execution.workflows.waits import Wait
from jobrunner.model.job import DESCRIBED, Handler, Job
from jobrunner.payload.encoding import dump
from jobrunner.payload.places import with_decimals

# The attempt that `call` is running. It is not kept in the FakeContext, which a test may use for several at once.
_called: Final[ContextVar[DirectAttempt | None]] = ContextVar("attempt", default=None)


class FakeContext:
    """A `Context` for calling a handler directly. It stores nothing, so every call runs all steps.

    With `call`, it also refuses what a runner would refuse, such as a step inside the job's transaction.

    Args:
        transaction: The test's connection or session, which `ctx.write()`, `ctx.connection()` and `ctx.chunk()` use.
            Without one, `ctx.write()` only checks its arguments.
        cancelled: Whether the handler has been told to stop.
        signals: The values of signals, by key. A wait for any other times out. A wait for jobs calls their handlers
            once, and sleeps are skipped.

    Example:
        call(ship_order, {"order_id": 7}, FakeContext(job_connection))
    """

    logger: logging.LoggerAdapter[logging.Logger] = LOGGER
    stopping = False
    local_tokens = LocalTokens()
    _is_test = True

    def __init__(
        self, transaction: Any = None, *, cancelled: bool = False, signals: Mapping[str, Any] | None = None
    ) -> None:
        self._transaction = transaction
        self._signals = signals or {}
        self.cancelled = cancelled

    def write(self, sql: Any, params: Any = None) -> None:
        """Record a statement, which runs in the test's transaction when the handler returns, or outside `call` now."""
        self._attempt().write(sql, params)

    def connection(self) -> Any:
        """Return the driver's connection behind the test's connection or session."""
        return self._attempt().connection()

    def chunk(self) -> AbstractContextManager[Any]:
        """Run a chunk in a savepoint of the test's transaction."""
        return self._attempt().chunk()

    def step(self, name: str, function: Callable[[], object], *, returns: Any = None) -> Any:
        """Call the function, and return its result as JSON would. In an async handler, await the call."""
        return self._attempt().workflow.step(name, function, returns, in_coroutine=_is_in_coroutine(sys._getframe(1)))

    def wait(self, name: str, awaited: Any, *, timeout: Any = None, until: str = "all", returns: Any = None) -> Any:
        """Call the handlers of the jobs, and look up the signals. In an async handler, await the call."""
        wait = Wait.of(name, awaited, timeout, until, returns)
        return self._attempt().workflow.wait(wait, in_coroutine=_is_in_coroutine(sys._getframe(1)))

    def sleep(self, name: str, duration: Any) -> Any:
        """Return at once. In an async handler, await the call."""
        return self._attempt().workflow.wait(
            Wait.sleep(name, duration), in_coroutine=_is_in_coroutine(sys._getframe(1))
        )

    def continue_with(self, job: Mapping[str, Any]) -> None:
        """Raise RuntimeError, because a successor needs a queue. Use `run_due`."""
        self._attempt().continue_with(job)

    def progress(self, done: float, total: float | None = None, note: str | None = None) -> None:
        """Accept a progress report."""
        self._attempt().progress(done, total, note)

    def finish(self, session: Any, result: object = None) -> Any:
        """Accept the call if the session has a transaction. Await it for an asynchronous session."""
        return self._attempt().finish(session, result)

    def give_way(self) -> None:
        """Accept the call. It never ends the run, because no other job is waiting."""
        self._attempt().give_way()

    def take_token(self) -> Any:
        """Accept the call, because no rate applies. In an async handler, await it."""
        attempt = self._attempt()
        if isinstance(attempt, _SingleUse) and _is_in_coroutine(sys._getframe(1)):  # others know their handler's loop
            return attempt.take_token_async()
        return attempt.take_token()

    def raise_if_cancelled(self) -> None:
        """Raise `Cancelled` if `cancelled` is true."""
        self._attempt().raise_if_cancelled()

    def _get_transaction(self) -> Any:
        return self._transaction

    def _get_signal(self, key: str, *, is_own: bool) -> Any:
        if key not in self._signals:
            return []
        result, decimals = with_decimals(self._signals[key])
        return [dump({"result": result, "decimals": decimals})]

    def _attempt(self) -> DirectAttempt:
        attempt = _called.get() or _SingleUse(self, _run_child, None, is_job=False)
        attempt.caller = self  # `call` may have been given a wrapper around this context
        return attempt


class _SingleUse(DirectAttempt):
    """Serves one use of the context by a function that the test has called itself, so that nothing sees it return."""

    def write(self, sql: Any, params: Any = None) -> None:
        super().write(sql, params)
        answer = self.commit()
        if iscoroutine(answer):
            answer.close()
            raise RuntimeError("write() on an asynchronous connection: run the handler with jobrunner.testing.call")

    def take_token_async(self) -> Coroutine[Any, Any, None]:
        """Do not hold the coroutine, so that Python warns at once if it is forgotten."""
        return self._take_token_on_loop()


class InlineContext(FakeContext):
    """The context of `Kind.run`. It asks for the connection only if the handler does, because there may be none."""

    _is_test = False

    def __init__(self, get_transaction: Callable[[], Any]) -> None:
        super().__init__()
        self._find_transaction = get_transaction

    def _get_transaction(self) -> Any:
        return self._find_transaction()

    def _get_signal(self, key: str, *, is_own: bool) -> Any:
        if is_own:  # a direct call has no job
            return []
        return query(self._find_transaction(), GET_SIGNAL, dump({"key": key}), list)


def inline_job(job_kind: str, payload: dict[str, Any]) -> Job:
    """Return the `job` of `Kind.run`. Nothing retries the call, so its first attempt is also its last."""
    now = datetime.now(UTC)
    return Job(0, 0, job_kind, None, 100, now, payload, None, 1, 1, None, 0, "inline", now, now, 0, 0, None)


def run_attempt(
    run: Callable[[], Any], *, is_job: bool = True, is_atomic: bool = False, bulk_jobs: int = 0, tenant_id: Any = None
) -> Any:
    """Call a handler whose context is a `FakeContext`, as one attempt. Await the result of an async handler.

    Raises what would fail the attempt in a runner. With `bulk_jobs`, the result has an outcome for each of them.
    `InlineAttempt` explains `is_atomic` and `is_job`; without that, what the result holds is the caller's business too.
    """
    attempt = DirectAttempt(FakeContext(), _run_child, _called.get(), is_job=is_job)
    attempt.is_atomic = is_atomic
    attempt.tenant_id = tenant_id
    attempt.job_count = bulk_jobs or 1
    attempt.is_bulk = bulk_jobs > 0

    def end(result: Any) -> Any:
        with _calling(attempt):
            if not bulk_jobs and (is_job or isgenerator(result) or isasyncgen(result)):
                raise_if_unfinished(result)
            if bulk_jobs and all(isinstance(each, BaseException) for each in result):
                return attempt.roll_back()
            outcome = attempt.close(DONE)
            if outcome.verdict is not Verdict.DONE:
                raise RuntimeError(outcome.text)
        return attempt.commit()

    async def end_later(handler: Awaitable[object]) -> object:
        with _calling(attempt):
            try:
                result = await attempt.on_loop(await_result(handler))
            except Exception as error:
                ended = await attempt.finish_steps_async(Outcome(Verdict.FAILED, error=error))
                if ended.error is not None and ended.error is not error:  # the caller was cancelled meanwhile
                    raise ended.error from error
                raise
        return await after(end(result), result)

    async def after(writing: object, result: object) -> object:
        await awaited(writing)
        return attempt.result_of_job(result)

    with _calling(attempt):
        try:
            result = run()
        except Exception as error:
            attempt.finish_steps(Outcome(Verdict.FAILED, error=error))
            raise
    if isawaitable(result):
        return end_later(result)
    writing = end(result)
    return after(writing, result) if isawaitable(writing) else attempt.result_of_job(result)


def _run_child(parent: DirectAttempt, handler: Handler, job: Mapping[str, Any]) -> Any:
    """A child stands for a job even under `Kind.run`: its parent may catch its failure and go on."""
    ctx: Any = parent.caller
    tenant_id = UUID(job["tenant_id"]) if job.get("tenant_id") else parent.tenant_id
    stand_in = inline_job(job["job_kind"], job["payload"])._replace(tenant_id=tenant_id)
    return run_attempt(lambda: handler(stand_in, ctx), is_atomic=True, tenant_id=tenant_id)


@contextmanager
def _calling(attempt: DirectAttempt) -> Iterator[None]:
    token = _called.set(attempt)
    described = DESCRIBED.set(attempt.handlers)
    recorded = RECORDED.get()  # the caller may be a handler too
    try:
        with ungrouping() if attempt.is_job else nullcontext(), attempt.stopping_for_repairs():
            yield
    except BaseException:
        attempt.roll_back()
        raise
    finally:
        RECORDED.set(recorded)
        DESCRIBED.reset(described)
        _called.reset(token)


def _is_in_coroutine(frame: FrameType) -> bool:
    """A running loop would prove nothing here, because an async test may call a plain handler."""
    while frame.f_back and frame.f_code.co_name in ("<listcomp>", "<dictcomp>", "<genexpr>"):
        frame = frame.f_back
    return bool(frame.f_code.co_flags & (CO_COROUTINE | CO_ASYNC_GENERATOR))
