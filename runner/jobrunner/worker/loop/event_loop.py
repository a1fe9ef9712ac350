"""The event loop on which all async handlers run: the runner's own, or that of the application that embeds it."""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final, TypeVar

from jobrunner.process.platforms import new_event_loop
from jobrunner.worker.leases import Lease
from jobrunner.worker.loop.job_threads import JobThreads, current_job
from jobrunner.worker.loop.loop_monitor import Delay, LoopMonitor

T = TypeVar("T")

NAME: Final = "event-loop"
CLOSE_SECONDS: Final = 1.0  # for background tasks that handlers have left behind
THREAD_POLL_SECONDS: Final = 0.05


class EventLoop:
    """Uses the given loop, or starts one in its own thread for the first async job."""

    def __init__(self, borrowed: asyncio.AbstractEventLoop | None = None) -> None:
        self._loop = borrowed
        self._is_borrowed = borrowed is not None
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._threads = JobThreads()
        self._monitor = LoopMonitor()
        self._closing = False
        self._is_closed = False
        self.wrapped_kinds: frozenset[str] = frozenset()  # whose plain handlers have returned an awaitable

    @property
    def is_stalled(self) -> bool:
        """Whether the loop has been blocked for so long that no job should wait for it."""
        return self._monitor.is_stalled

    @property
    def is_current(self) -> bool:
        """Whether the caller runs on this loop, and therefore must not block."""
        return self._loop is not None and asyncio._get_running_loop() is self._loop

    @property
    def is_cancelled_by_owner(self) -> bool:
        """Whether the application has cancelled the current task, as asyncio.run does with all tasks at its end."""
        task = asyncio.current_task()
        return self._is_borrowed and task is not None and task.cancelling() > 0

    def get(self) -> asyncio.AbstractEventLoop:
        """Return the loop, starting it if necessary."""
        return self._loop or self._start()

    def call(self, function: Callable[..., object], *args: Any) -> None:
        """Call a function on the loop, from any thread."""
        if self.is_current:
            function(*args)
        else:
            self.get().call_soon_threadsafe(function, *args)

    def check_delay(self, now: float) -> Delay | None:
        """Return the delay if the loop has not answered since an earlier call. For one thread only."""
        return None if self._loop is None else self._monitor.check(self._loop, self._thread, now)

    async def run_job(self, lease: Lease, handler: Awaitable[T]) -> T:
        """Await a handler in the current task, which is cancelled if the job is revoked.

        Cancellation does not stop the threads that the handler was waiting for, so the job lasts until they return.
        """
        task = asyncio.current_task()

        def interrupt() -> None:
            nonlocal task
            if task is not None:
                task.cancel()
            task = None  # a second time would interrupt the handler's cleanup

        def cancel() -> None:
            with suppress(RuntimeError):  # the loop is closed
                self.get().call_soon_threadsafe(interrupt)

        current_job.set(lease)
        self._monitor.track(task)
        lease.cancel = cancel
        if lease.cancelled_at:
            cancel()
        try:
            return await handler
        finally:
            task = None
            while lease.cancelled_at and self._threads.is_working_for(lease):
                await asyncio.sleep(THREAD_POLL_SECONDS)

    def wait_for_job(self, lease: Lease, handler: Awaitable[T]) -> T:
        """Block until the loop has run the awaitable that a plain handler returned."""
        lease.on_loop = True
        self.wrapped_kinds |= {lease.row.job_kind}
        return asyncio.run_coroutine_threadsafe(self.run_job(lease, handler), self.get()).result()

    def in_thread(self, function: Callable[..., T], *args: Any) -> Awaitable[T]:
        """Run the runner's own blocking code in a thread, without using the executor of a borrowed loop."""
        return self.get().run_in_executor(self._threads, function, *args)

    def close(self, *, wait: bool) -> None:
        """Close the loop unless it is borrowed. With `wait`, give its remaining tasks a moment to clean up."""
        if self._thread is not None and not self._is_closed:
            self._is_closed = True
            self.call(self._stop)
            self._thread.join(CLOSE_SECONDS if wait else 0)
        if wait:
            self._threads.shutdown(wait=False)

    def _start(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._loop is None:
                self._loop = new_event_loop()
                self._loop.set_default_executor(self._threads)
                self._loop.set_task_factory(self._monitor.create_task)
                self._thread = threading.Thread(target=self._serve, args=[self._loop], name=NAME, daemon=True)
                self._thread.start()
            return self._loop

    def _stop(self) -> None:
        self._closing = True
        self.get().stop()

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        with asyncio.Runner(loop_factory=lambda: loop):
            while not self._closing:
                # asyncio raises these in whoever awaits the task, and here as well. Only that job should fail.
                with suppress(SystemExit, KeyboardInterrupt):
                    loop.run_forever()
            if remaining := asyncio.all_tasks(loop):
                loop.run_until_complete(asyncio.wait(remaining, timeout=CLOSE_SECONDS / 2))
