"""The signals that a supervisor has received."""

from math import inf
from time import monotonic
from typing import Final

TICK_SECONDS: Final = 0.05  # between two polls


class Shutdown:
    """Written by the signal handler, which must not take locks, and polled by the slots and watchers."""

    def __init__(self, grace_seconds: float) -> None:
        self.grace_seconds = grace_seconds  # a child may report that there is no limit
        self._requested_at: list[float] = []

    def request(self) -> None:
        """The first request starts the grace period, and the second ends it."""
        self._requested_at.append(monotonic())

    @property
    def requests(self) -> int:
        return len(self._requested_at)

    @property
    def overdue_seconds(self) -> float:
        """The time since the grace period ended; negative until then."""
        first, second, *_ = [*self._requested_at, inf, inf]
        return monotonic() - min(first + self.grace_seconds, second)
