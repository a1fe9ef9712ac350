"""The signals that a supervisor has received."""

from __future__ import annotations

from math import inf
from time import monotonic


class Shutdown:
    """Written by the signal handler, which must not take locks, and polled by the slots."""

    def __init__(self, grace_seconds: float) -> None:
        self.requests = 0
        self._grace_seconds = grace_seconds
        self._grace_ends_at = inf

    def request(self) -> None:
        """The first request starts the grace period, and the second ends it."""
        grace_seconds = 0 if self.requests else self._grace_seconds
        self._grace_ends_at = min(self._grace_ends_at, monotonic() + grace_seconds)
        self.requests += 1

    @property
    def overdue_seconds(self) -> float:
        """The time since the grace period ended; negative until then."""
        return monotonic() - self._grace_ends_at
