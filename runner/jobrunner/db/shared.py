"""A few connections that all async jobs share for short calls, so that a waiting job holds none."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from queue import LifoQueue
from typing import Final, TypeVar
from weakref import WeakValueDictionary

from jobrunner.db.connect import Target
from jobrunner.db.session import Session

T = TypeVar("T")

SIZE: Final = 4


class SharedSessions:
    """Lends a session and a thread for one call. Both are opened on demand."""

    def __init__(self, target: Target) -> None:
        self.sessions = [Session(target, "async jobs") for _ in range(SIZE)]
        self._threads = ThreadPoolExecutor(SIZE, thread_name_prefix="shared-session")
        self._free: LifoQueue[Session] = LifoQueue()
        self._closed = False
        self._turns: WeakValueDictionary[object, asyncio.Semaphore] = WeakValueDictionary()
        for session in self.sessions:
            self._free.put(session)

    async def run(self, function: Callable[[Session], T]) -> T:
        """Call a blocking function with a session."""
        return await asyncio.wrap_future(self._threads.submit(self._lend, function))

    async def poll(self, job_kind: str, tenant_id: str | None, function: Callable[[Session], T], *, is_due: bool) -> T:
        """Like `run`, for a call that thousands of waiting jobs may repeat.

        The tenants of a kind take turns, and the kind leaves one session to other calls. Calls that can be expected
        to succeed (`is_due`) have their own queue, because hundreds of tenants may be waiting in the other.
        """
        queue = (job_kind, is_due)
        async with self._turn_of((queue, tenant_id)), self._turn_of(queue), self._turn_of(job_kind):
            return await self.run(function)

    def close(self) -> None:
        """Close the free sessions now, and the others when their calls return."""
        self._closed = True
        self._threads.shutdown(wait=False, cancel_futures=True)
        with self._free.mutex:
            for session in self._free.queue:
                session.close()

    def _turn_of(self, group: object) -> asyncio.Semaphore:
        return self._turns.setdefault(group, asyncio.Semaphore(SIZE - 1))

    def _lend(self, function: Callable[[Session], T]) -> T:
        session = self._free.get()
        try:
            return function(session)
        finally:
            self._free.put(session)
            if self._closed:
                self.close()
