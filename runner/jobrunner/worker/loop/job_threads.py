"""The threads behind `asyncio.to_thread`. Each job has its own allowance, so hanging calls starve no other job."""

import sys
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

from jobrunner.worker.leases import Lease

THREADS_PER_JOB: Final = 32

current_job: Final[ContextVar[Lease | None]] = ContextVar("current_job", default=None)


class _Calls:
    """The unfinished calls of one job."""

    def __init__(self) -> None:
        self.waiting: deque[tuple[Future[Any], Callable[[], Any]]] = deque()
        self.threads = 0


class JobThreads(ThreadPoolExecutor):
    """An executor that attributes each call to `current_job`. Threads are shared between jobs and reused."""

    def __init__(self) -> None:
        super().__init__(max_workers=sys.maxsize, thread_name_prefix="job-thread")
        self._calls_lock = threading.Lock()
        self._calls: dict[Lease | None, _Calls] = {}

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        lease = current_job.get()
        future: Future[Any] = Future()
        with self._calls_lock:
            calls = self._calls.get(lease) or _Calls()
            if calls.threads < THREADS_PER_JOB:
                super().submit(self._work, lease, calls)
                calls.threads += 1
            calls.waiting.append((future, partial(function, *args, **kwargs)))
            self._calls[lease] = calls
        return future

    def is_working_for(self, lease: Lease) -> bool:
        """Return whether a call of this job is still running."""
        return lease in self._calls

    def _work(self, lease: Lease | None, calls: _Calls) -> None:
        """Run a job's calls until none is waiting."""
        while True:
            with self._calls_lock:
                if not calls.waiting:
                    calls.threads -= 1
                    if not calls.threads:
                        del self._calls[lease]
                    return
                future, call = calls.waiting.popleft()
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(call())
                except BaseException as error:
                    future.set_exception(error)
            del future, call  # an exception refers to this frame, and the cycle would keep both in memory
