"""Decides how many jobs to claim, so that fast handlers never wait for a claim and no job waits behind slow ones."""

from __future__ import annotations

from typing import Final

AHEAD_SECONDS: Final = 0.1  # about this much work is claimed in advance
MAX_CLAIM: Final = 500
MAX_AHEAD: Final = 3 * MAX_CLAIM
MAX_UNREPORTED: Final = 5000  # jobs that the process may hold beyond its concurrency
LIMITED_GROWTH: Final = 3  # a claim of limited jobs asks for this many times what the last one got
THROTTLE_GROWTH: Final = 4  # if rate limits refuse a whole claim, the next is this many times larger


class Prefetch:
    """Sizes claims by the recent speed of the workers. Belongs to the fetcher's thread."""

    def __init__(self, concurrency: int, now: float) -> None:
        self.max_held = concurrency + MAX_UNREPORTED
        self._concurrency = concurrency
        self._ahead = 0  # jobs that may wait for a worker
        self._min_claim = 0
        self._max_claim = MAX_CLAIM
        self._measured_at = now
        self._completed = 0

    @property
    def threshold(self) -> int:
        """Claim when this many workers are free or, if it is negative, when only this many jobs are waiting."""
        return -(self._ahead * 2 // 3) if self._ahead else 1

    def measure(self, completed: int, now: float) -> None:
        """Update the speed from the total number of completed runs."""
        seconds = now - self._measured_at
        if seconds <= AHEAD_SECONDS / 2:
            return
        runs = completed - self._completed
        self._ahead = min(MAX_AHEAD, int(runs * AHEAD_SECONDS / seconds)) if runs > self._concurrency else 0
        self._measured_at = now
        self._completed = completed

    def claim_size(self, *, free: int, held: int) -> int:
        """Return how many jobs to claim now, which may be none."""
        if free < self.threshold:
            return 0
        return min(
            max(free, min(free + self._ahead, self._max_claim), self._min_claim), MAX_CLAIM, self.max_held - held
        )

    def claimed(self, *, allowed: int, throttled: int, limited: bool) -> None:
        """Size the next claim by this one. `limited`: all its jobs have a lock key or a concurrency limit."""
        # Take larger steps through a backlog of rate-limited jobs, to reach the jobs behind it.
        self._min_claim = 0 if allowed else THROTTLE_GROWTH * throttled
        # A claim locks and examines as many jobs as it asks for, however few of them their limits admit.
        if allowed:
            self._max_claim = LIMITED_GROWTH * allowed if limited else MAX_CLAIM
