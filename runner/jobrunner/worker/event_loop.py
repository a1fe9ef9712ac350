"""The event loop of the process: the coroutines of all async handlers run on it, while their workers wait."""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from traceback import walk_stack
from typing import Final, Protocol, TypeVar, cast

from jobrunner.handler.tracebacks import place
from jobrunner.logs import event

T = TypeVar("T")

NAME: Final = "event-loop"
BLOCKED_SECONDS: Final = 1.0  # a handler that keeps the loop for so long is named in the log
CLEANUP_SECONDS: Final = 1.0  # for the coroutines that are left when the runner ends


def refuse_blocking() -> None:
    """Raise RuntimeError when a coroutine asks for the job's transaction."""
    if threading.current_thread().name == NAME:
        raise RuntimeError(
            "the job's transaction is blocking code, and would hold up all other coroutines: write in a plain "
            "function, and call it with `await asyncio.to_thread(function, ctx)`"
        )


class Cancellable(Protocol):
    """What is known of a job that may be taken away."""

    cancel: Callable[[], object] | None
    cancelled_at: float


class EventLoop:
    """A loop in a thread of its own. It starts with the first coroutine."""

    def __init__(self, workers: int) -> None:
        self._workers = workers
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._loop: asyncio.AbstractEventLoop
        self._over: asyncio.Event

    def run(self, lease: Cancellable, awaitable: Awaitable[T]) -> T:
        """Run an awaitable to its end, while the calling thread waits. Any thread may call `lease.cancel`."""
        loop = self._started()
        exits: list[BaseException] = []

        async def to_its_end() -> T | None:
            if task := asyncio.current_task():
                lease.cancel = partial(_cancel, loop, task)
                if lease.cancelled_at:  # the job was taken away before
                    lease.cancel()
            try:
                return await awaitable
            except (KeyboardInterrupt, SystemExit) as error:  # they would end the loop
                exits.append(error)
                return None

        result = asyncio.run_coroutine_threadsafe(to_its_end(), loop).result()
        if exits:
            raise exits[0]
        return cast(T, result)

    def leave(self) -> None:
        """End, and wait a moment for the coroutines that are left to clean up."""
        if self._thread is not None:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._over.set)
            self._thread.join(CLEANUP_SECONDS)

    def _started(self) -> asyncio.AbstractEventLoop:
        """Return the loop; start it when there is none."""
        with self._lock:
            if self._thread is None or not self._thread.is_alive():
                self._loop, self._over = asyncio.new_event_loop(), asyncio.Event()
                self._thread = threading.Thread(target=self._serve, name=NAME, daemon=True)
                self._thread.start()
                watch = partial(_watch, self._loop, self._thread)
                threading.Thread(target=watch, name=f"{NAME}-watch", daemon=True).start()
            return self._loop

    def _serve(self) -> None:
        """Run the loop; close it with all that belongs to it."""
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._stay())

    async def _stay(self) -> None:
        """Keep the loop running until the runner ends."""
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(self._workers))  # for asyncio.to_thread
        await self._over.wait()
        if others := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(others, timeout=CLEANUP_SECONDS / 2)


def _cancel(loop: asyncio.AbstractEventLoop, task: asyncio.Task[object]) -> None:
    """Cancel a task, but once: a second time would interrupt its cleaning up."""
    with suppress(RuntimeError):  # the loop is closed
        loop.call_soon_threadsafe(lambda: task.cancelling() or task.cancel())


def _watch(loop: asyncio.AbstractEventLoop, serving: threading.Thread) -> None:
    """Name the line of a handler that blocks the loop: all other coroutines wait for it."""
    with suppress(RuntimeError):  # the loop is closed
        while serving.is_alive():
            answered = threading.Event()
            loop.call_soon_threadsafe(answered.set)
            if not answered.wait(BLOCKED_SECONDS):
                frame = sys._current_frames().get(serving.ident or 0)
                if where := place(reversed([*walk_stack(frame)])):
                    event(logging.WARNING, "event_loop_blocked", where=where, remedy="use asyncio.to_thread")
                answered.wait()
            serving.join(BLOCKED_SECONDS)
