"""Notices when the event loop is blocked, and which job blocks it."""

import asyncio
import logging
import sys
import threading
from contextlib import suppress
from dataclasses import dataclass
from traceback import walk_stack
from typing import Any, Final
from weakref import WeakKeyDictionary

from jobrunner.execution.tracebacks import place
from jobrunner.process.logs import event
from jobrunner.worker.leases import Lease
from jobrunner.worker.loop.job_threads import current_job

BLOCKED_SECONDS: Final = 1.0  # a shorter delay may be ordinary load
STALLED_SECONDS: Final = 2.0  # after this long, async jobs are left to other runners
LONGEST_CHECK_SECONDS: Final = 0.5  # in a longer gap between checks, the whole process may have stood still


@dataclass(frozen=True, slots=True)
class Delay:
    """The loop has not answered for a while."""

    seconds: float
    cause: Lease | None  # the job whose task is running, if there is one

    def affects(self, lease: Lease) -> bool:
        """Return whether this job is waiting for the loop, and cannot be the cause."""
        has_started = lease.cancel is not None
        return lease.on_loop and (not has_started or self.cause not in (None, lease))


class LoopMonitor:
    """`check` belongs to the thread that calls `Runner.run`, and the other methods to the loop."""

    def __init__(self) -> None:
        self._jobs: WeakKeyDictionary[asyncio.Future[Any], Lease] = WeakKeyDictionary()
        self._answered = threading.Event()
        self._answered.set()
        self._asked_at = 0.0
        self._logged = False
        self._checked_at = 0.0
        self._watched_seconds = 0.0  # of the current delay

    @property
    def is_stalled(self) -> bool:
        """Whether the loop has been blocked for so long that no job should wait for it. For any thread."""
        return self._watched_seconds >= STALLED_SECONDS and not self._answered.is_set()

    def track(self, task: asyncio.Future[Any] | None) -> None:
        """Attribute a task to the current job."""
        lease = current_job.get()
        if task is not None and lease is not None:
            self._jobs[task] = lease

    def create_task(self, loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        """A task factory that tracks the tasks which handlers create, as `gather` and `wait_for` do."""
        task = asyncio.Task(coroutine, loop=loop, **options)
        self.track(task)
        return task

    def check(self, loop: asyncio.AbstractEventLoop, thread: threading.Thread | None, now: float) -> Delay | None:
        """Ping the loop, or return the delay if the last ping is unanswered. `thread` is None for a borrowed loop."""
        gap_seconds = min(now - self._checked_at, LONGEST_CHECK_SECONDS)
        self._checked_at = now
        if self._answered.is_set():
            self._watched_seconds = 0.0
            self._answered.clear()
            self._asked_at = now
            self._logged = False
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(self._answered.set)
            return None
        self._watched_seconds += gap_seconds
        task = asyncio.current_task(loop)
        delay = Delay(now - self._asked_at, None if task is None else self._jobs.get(task))
        if thread is not None and delay.seconds >= BLOCKED_SECONDS and not self._logged:
            self._log_blocking_line(thread)
        return delay

    def _log_blocking_line(self, thread: threading.Thread) -> None:
        frame = sys._current_frames().get(thread.ident or 0)
        where = None if frame is None else place(reversed([*walk_stack(frame)]))
        if where:
            self._logged = True
            event(logging.WARNING, "event_loop_blocked", where=where, remedy="use asyncio.to_thread")
