"""Eager mode: jobs run as they are enqueued."""

import asyncio
import json
import threading
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from inspect import isawaitable
from time import monotonic, sleep
from typing import Any, Final

from jobrunner.api.kind import OBSERVERS, Kind
from jobrunner.client.transaction import query
from jobrunner.execution.inline.queries import LEFT_BEHIND
from jobrunner.integrations.attach import attach
from jobrunner.model.job import Context, Handler, Job
from jobrunner.model.middleware import original_error
from jobrunner.payload.encoding import dump
from jobrunner.testing.draining import Drain
from jobrunner.testing.variables import in_eager_job
from jobrunner.util.call_site import call_site

POLL_SECONDS: Final = 0.002
# An enqueue waits no longer for a job that another thread runs, or to learn whose an error is. That thread may itself
# be waiting for this one.
JOB_SECONDS: Final = 30.0
OWNER_SECONDS: Final = 2.0
HOLDER_SECONDS: Final = 2.0
RETRY_SECONDS: Final = 0.02


@dataclass(slots=True, eq=False)
class _Enqueue:
    """An enqueue in progress. Once it has committed, the drain of any other may claim its jobs."""

    transaction: Any
    drain: Drain
    retries: _Retries
    thread: int = field(default_factory=threading.get_ident)
    job_ids: frozenset[int] | None = None  # None until the database has answered
    is_draining: bool = True

    def may_run(self, job_ids: frozenset[int]) -> bool:
        drain = self.drain
        return self.is_draining and (drain.is_claiming or not job_ids.isdisjoint(drain.claimed_ids))


class _Retries:
    """Decides whether an enqueue drains again, for a job whose limit or lock key another thread has."""

    def __init__(self) -> None:
        self._site = call_site()
        self._deadline: float | None = None
        self._was_held = True  # a holder may have committed just after the claim

    def is_due(self, left_behind: list[Any], others: set[_Enqueue]) -> bool:
        if not left_behind:
            return False
        [(job_id, job_kind, pid)] = left_behind
        is_held = pid is not None or any(each.is_draining for each in others)
        if not is_held and not self._was_held:  # as in production, such as behind a dead job
            return False
        self._was_held = is_held
        self._deadline = self._deadline or monotonic() + HOLDER_SECONDS
        if not is_held or monotonic() < self._deadline:
            return True
        holder = "a job in another thread" if pid is None else f"the open transaction of backend {pid}"
        self._site.warn(
            f"eager mode has left job {job_id} ({job_kind}) pending, because {holder} holds its limit or lock key: "
            "let that end first, or call run_due afterwards",
            RuntimeWarning,
        )
        return False


class _Eager:
    """Observes enqueues, and drains the transaction of each."""

    def __init__(self, handlers: Mapping[str, Handler], *, raise_errors: bool, delayed: bool) -> None:
        self._given = handlers
        self._handlers = dict(handlers)
        self._raise_errors = raise_errors
        self._delayed = delayed
        self._enqueues: set[_Enqueue] = set()
        self._errors: dict[int, BaseException] = {}  # of all drains

    def described(self, kind: Kind[..., Any]) -> None:
        self._serve(kind)
        if reaction := kind._reaction():
            self._serve(reaction)

    def _serve(self, kind: Kind[..., Any]) -> None:
        def run(job: Job, ctx: Context) -> object:
            return kind.handler()(job, ctx)

        if kind.job_kind not in self._given:
            self._handlers[kind.job_kind] = kind._marked(run)

    def enqueue(self, transaction: Any, send: Callable[[], Any]) -> Any:
        if in_eager_job.get():  # a handler enqueued it, and it runs when that handler's job has ended
            return send()
        drain = Drain(transaction, self._handlers, raise_errors=False, delayed=self._delayed, stops_at_signals=True)
        enqueue = _Enqueue(transaction, drain, _Retries())
        enqueue.drain.errors = self._errors
        with self._registered(enqueue):
            answer = send()
            if isawaitable(answer):
                return self._enqueue_async(enqueue, answer)
            while True:
                with _draining(enqueue, answer):
                    enqueue.drain.run()
                for seconds in self._pauses(enqueue, blocks_thread=True):
                    sleep(seconds)
                if not enqueue.retries.is_due(self._left_behind(enqueue), self._others(enqueue)):
                    break
                sleep(RETRY_SECONDS)
            self._raise_error(enqueue)
        return answer

    async def _enqueue_async(self, enqueue: _Enqueue, sending: Awaitable[Any]) -> Any:
        with self._registered(enqueue):
            answer = await sending
            while True:
                with _draining(enqueue, answer):
                    await enqueue.drain.run()
                for seconds in self._pauses(enqueue, blocks_thread=False):
                    await asyncio.sleep(seconds)
                if not enqueue.retries.is_due(await self._left_behind(enqueue), self._others(enqueue)):
                    break
                await asyncio.sleep(RETRY_SECONDS)
            self._raise_error(enqueue)
        return answer

    @contextmanager
    def _registered(self, enqueue: _Enqueue) -> Iterator[None]:
        self._enqueues.add(enqueue)
        try:
            yield
        finally:
            self._enqueues.discard(enqueue)

    def _others(self, enqueue: _Enqueue) -> set[_Enqueue]:
        return self._enqueues.copy() - {enqueue}

    def _left_behind(self, enqueue: _Enqueue) -> Any:
        wanted = dump({"kinds": list(self._handlers), "job_ids": list(enqueue.job_ids or ())})
        return query(enqueue.transaction, LEFT_BEHIND, wanted, lambda rows: [json.loads(row) for row in rows])

    def _pauses(self, enqueue: _Enqueue, *, blocks_thread: bool) -> Iterator[float]:
        """Yield pauses until no other drain has this enqueue's jobs, and the owners of its errors are known."""
        job_ids = enqueue.job_ids or frozenset()

        def others() -> list[_Enqueue]:
            return [each for each in self._others(enqueue) if not (blocks_thread and each.thread == enqueue.thread)]

        deadline = monotonic() + JOB_SECONDS
        while any(each.may_run(job_ids) for each in others()) and monotonic() < deadline:
            yield POLL_SECONDS
        has_foreign_errors = not (enqueue.drain.claimed_ids - job_ids).isdisjoint(self._errors.copy())
        sending = others() if has_foreign_errors else []
        deadline = monotonic() + OWNER_SECONDS
        while any(each.job_ids is None and each in self._enqueues for each in sending) and monotonic() < deadline:
            yield POLL_SECONDS

    def _raise_error(self, enqueue: _Enqueue) -> None:
        """Raise the first error of this enqueue's own jobs, and of those that it ran and no other enqueue awaits."""
        awaited_by_others = frozenset[int]().union(*(each.job_ids or () for each in self._others(enqueue)))
        job_ids = (enqueue.drain.claimed_ids - awaited_by_others).union(enqueue.job_ids or ())
        errors = [self._errors.pop(job_id, None) for job_id in self._errors.copy() if job_id in job_ids]
        error = next((each for each in errors if each is not None), None)
        if self._raise_errors and error is not None:
            raise original_error(error)


@contextmanager
def _draining(enqueue: _Enqueue, answer: Any) -> Iterator[None]:
    # A signal enqueues nothing, but may wake a job. A schedule that does not exist gives None.
    job_ids = [] if answer is None or isinstance(answer, bool) else answer
    enqueue.job_ids = frozenset(job_ids if isinstance(job_ids, list) else [job_ids])
    enqueue.is_draining = True
    token = in_eager_job.set(True)
    try:
        yield
    finally:
        in_eager_job.reset(token)
        enqueue.is_draining = False


@contextmanager
def eager(
    handlers: Mapping[str, Handler] | None = None, *, raise_errors: bool = True, delayed: bool = True
) -> Iterator[None]:
    """Run jobs as they are enqueued, in the transaction of each enqueue. It applies to all threads.

    Each enqueue drains the queue of the kinds enqueued so far, as `run_due` does. Retries run at once. A job that a
    handler enqueues runs after that handler has returned. A workflow stops at any wait for a signal.

    Args:
        handlers: Handlers that replace a kind's own, or whose jobs are enqueued in SQL.
        raise_errors: Whether the enqueue raises a handler's exception if no retry succeeds, and no parent catches the
            `WaitFailed`.
        delayed: If false, delayed jobs and retries stay pending.

    Example:
        with eager():
            client.post("/orders", json={"item": "tea"})
    """
    attach()
    observer = _Eager(handlers or {}, raise_errors=raise_errors, delayed=delayed)
    OBSERVERS.append(observer)
    try:
        yield
    finally:
        OBSERVERS.remove(observer)
