"""One event loop for the async hooks and jobs that synchronous code runs, such as a test.

A pool or client belongs to the loop that first used it, so that loop must outlive each job, as it does in a runner.
Callers that overlap get separate loops, because a test's job may block its loop, or use what belongs to its thread.
"""

import asyncio
import os
import threading
from collections.abc import Awaitable, Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager, nullcontext, suppress
from itertools import count
from typing import Any, Final, TypeVar

from jobrunner.process.platforms import SIGNAL_CHECK_SECONDS, new_event_loop

T = TypeVar("T")


class SharedLoop:
    """A loop that runs in a background thread, except while another thread has borrowed it."""

    def __init__(self) -> None:
        self.loop = new_event_loop()
        self.caller = threading.Lock()  # held by the caller of `run`
        self._runner = threading.Lock()  # held by the thread that runs the loop
        self._is_unwanted = threading.Event()
        self._is_unwanted.set()
        threading.Thread(target=self._run_in_background, name="shared-loop", daemon=True).start()

    def run(self, awaitable: Awaitable[T], *, in_this_thread: bool) -> T:
        """Await something on the loop, in this thread or in the background. The caller must hold `caller`."""
        outcome: Future[T] = Future()
        tasks: list[asyncio.Task[None]] = []

        async def settle() -> None:
            try:
                outcome.set_result(await awaitable)
            except BaseException as error:  # asyncio would raise SystemExit in whichever thread runs the loop
                outcome.set_exception(error)

        def start() -> None:
            tasks.append(self.loop.create_task(settle()))
            tasks[0].add_done_callback(lambda _: outcome.cancel())  # in case it is cancelled before it begins

        wait_for = self._run_until if in_this_thread else _wait_for
        with self._borrowed() if in_this_thread else nullcontext():
            self.loop.call_soon_threadsafe(start)
            try:
                wait_for(outcome)
            except BaseException:
                self.loop.call_soon_threadsafe(lambda: tasks[0].cancel())
                wait_for(outcome)
                raise
        return outcome.result()

    def started(self) -> asyncio.AbstractEventLoop:
        """Return the loop once a thread runs it. Older versions of asgiref take another loop if it is not running."""
        _wait_for(asyncio.run_coroutine_threadsafe(asyncio.sleep(0), self.loop))
        return self.loop

    def _run_in_background(self) -> None:
        while self._is_unwanted.wait():
            with self._runner, suppress(SystemExit, KeyboardInterrupt):  # of a task that a job has left behind
                self.loop.run_forever()

    @contextmanager
    def _borrowed(self) -> Iterator[None]:
        """Take the loop from the background thread."""
        try:
            self._is_unwanted.clear()
            self._stop()
            with self._runner:
                yield
        finally:
            self._is_unwanted.set()

    def _run_until(self, future: Future[Any]) -> None:
        future.add_done_callback(lambda _: self._stop())
        while not future.done():  # the stop that was meant for the background thread may come first
            self.loop.run_forever()

    def _stop(self) -> None:
        self.loop.call_soon_threadsafe(self.loop.stop)


def _wait_for(future: Future[Any]) -> None:
    while not future.done():
        wait([future], SIGNAL_CHECK_SECONDS)


_lock: Final = threading.Lock()
_loops: Final[dict[int, list[SharedLoop]]] = {}  # by process ID, because a thread does not survive a fork


def shared_loop() -> SharedLoop:
    """Return the loop for a caller that will block. Code that is on that loop itself gets another one."""
    return next(_usable_loops())


def run_shared[T](awaitable: Awaitable[T], *, in_this_thread: bool) -> T:
    """Await something on the first loop that no other caller is using. An interrupt cancels it.

    It has the caller's context variables. With `in_this_thread`, it can also use what is tied to the caller's thread,
    such as a scoped session, unless that thread has a running loop.
    """
    loops = _usable_loops()
    loop = next(loops)
    while not loop.caller.acquire(blocking=False):
        loop = next(loops)
    try:
        return loop.run(awaitable, in_this_thread=in_this_thread and asyncio._get_running_loop() is None)
    finally:
        loop.caller.release()


def _usable_loops() -> Iterator[SharedLoop]:
    """Yield the loops after the caller's own, and start more as they are needed."""
    running = asyncio._get_running_loop()
    loops = _loops.setdefault(os.getpid(), [])
    first = next((number for number, each in enumerate(loops, 1) if each.loop is running), 0)
    for place in count(first):
        with _lock:
            if place == len(loops):
                loops.append(SharedLoop())
        yield loops[place]


def keeps_running(loop: asyncio.AbstractEventLoop) -> bool:
    """Like `is_running`, but also true in the moment when a shared loop changes threads."""
    return loop.is_running() or any(each.loop is loop for each in _loops.get(os.getpid(), ()))
