"""Remembers when the jobs that this runner has put back are due again, because no notification announces that."""

import threading
from bisect import bisect_left, bisect_right
from collections.abc import Callable
from math import ceil, inf
from typing import Final

# Times are rounded up to a tick, so that there are at most a few thousand, however many jobs fail.
TICK_SECONDS: Final = 0.005
HORIZON_SECONDS: Final = 30.0  # after a longer delay, the wait for the next poll hardly matters
PAUSE_SECONDS: Final = 0.05  # after a claim, or a job that always comes back at once would keep the runner busy


class RetryTimer:
    """Any thread may call `expect`; the rest belongs to the fetcher. Times are on the monotonic clock."""

    def __init__(self) -> None:
        self.on_earlier: Callable[[], None] = lambda: None  # called when `due_at` may have moved forward
        self._lock = threading.Lock()
        self._times: list[float] = []  # ascending
        self._claimed_at = -inf

    def expect(self, seconds: float | None, now: float) -> None:
        """Note that a job is due after this many seconds. None means at once."""
        if seconds is not None and seconds > HORIZON_SECONDS:
            return
        due_at = ceil((now + max(0.0, seconds or 0.0)) / TICK_SECONDS) * TICK_SECONDS
        with self._lock:
            place = bisect_left(self._times, due_at)
            if self._times[place : place + 1] == [due_at]:
                return
            self._times.insert(place, due_at)
        if place == 0:
            self.on_earlier()

    def claimed(self, began_at: float) -> None:
        """Forget the jobs that were due when a claim began."""
        self._claimed_at = began_at
        with self._lock:
            del self._times[: bisect_right(self._times, began_at)]

    @property
    def due_at(self) -> float:
        """When to claim for the next job."""
        with self._lock:
            return max(self._times[0], self._claimed_at + PAUSE_SECONDS) if self._times else inf
