"""Eager mode: jobs run as they are enqueued."""

from __future__ import annotations

from collections.abc import Awaitable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from inspect import isawaitable
from typing import Any, Final

from jobrunner.job import Context, Handler, Job
from jobrunner.kind import OBSERVERS, Kind
from jobrunner.middleware import original_error
from jobrunner.testing.draining import Drain

_is_draining: Final = ContextVar("is_draining", default=False)


class _Eager:
    """Observes enqueues, and drains the transaction of each."""

    def __init__(self, handlers: Mapping[str, Handler], *, raise_errors: bool, delayed: bool) -> None:
        self._given = handlers
        self._handlers = dict(handlers)
        self._raise_errors = raise_errors
        self._delayed = delayed

    def described(self, kind: Kind[..., Any]) -> None:
        def run(job: Job, ctx: Context) -> object:
            return kind.handler()(job, ctx)

        if kind.job_kind not in self._given:
            self._handlers[kind.job_kind] = kind._marked(run)

    def enqueued(self, transaction: Any, answer: Any) -> Any:
        if _is_draining.get():  # a handler enqueued it, and it runs when that handler's job has ended
            return answer
        drain = Drain(transaction, self._handlers, raise_errors=False, delayed=self._delayed)
        if isawaitable(answer):
            return self._drain_async(drain, answer)
        with self._draining(drain):
            drain.run()
        return answer

    async def _drain_async(self, drain: Drain, enqueuing: Awaitable[Any]) -> Any:
        answer = await enqueuing
        with self._draining(drain):
            await drain.run()
        return answer

    @contextmanager
    def _draining(self, drain: Drain) -> Iterator[None]:
        token = _is_draining.set(True)
        try:
            yield
        finally:
            _is_draining.reset(token)
        if self._raise_errors and drain.errors:
            raise original_error(next(iter(drain.errors.values())))


@contextmanager
def eager(
    handlers: Mapping[str, Handler] | None = None, *, raise_errors: bool = True, delayed: bool = True
) -> Iterator[None]:
    """Run jobs as they are enqueued, in the transaction of each enqueue. It applies to all threads.

    Each enqueue drains the queue of the kinds enqueued so far, as `run_due` does. Retries run at once. A job that a
    handler enqueues runs after that handler has returned.

    Args:
        handlers: Handlers that replace a kind's own, or whose jobs are enqueued in SQL.
        raise_errors: Whether the enqueue raises a handler's exception if no retry succeeds.
        delayed: If false, delayed jobs and retries stay pending.

    Example:
        with eager():
            client.post("/orders", json={"item": "tea"})
    """
    observer = _Eager(handlers or {}, raise_errors=raise_errors, delayed=delayed)
    OBSERVERS.append(observer)
    try:
        yield
    finally:
        OBSERVERS.remove(observer)
