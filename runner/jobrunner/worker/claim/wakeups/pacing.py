"""Keeps frequent notifications from costing more than they are worth. Times are on the monotonic clock.

Every runner hears every notification, but only one gets the work. `Pacer` therefore slows down a runner that keeps
coming away empty. And PostgreSQL commits the transactions that notify one at a time, each with its wait for the disk
and the standby. `Quiet` decides when that holds up the producers so much that the runner should poll instead.
"""

from collections import deque
from collections.abc import Callable
from math import inf
from random import random
from typing import Final, NamedTuple

FREQUENT: Final = 10  # notifications in a second; fewer are always wanted, and followed at once
FIRST_PAUSE_SECONDS: Final = 0.002
LONGEST_PAUSE_SECONDS: Final = 0.25
SHORTEST_POLL_SECONDS: Final = 0.005  # of a quiet runner
SLOW_COMMIT_SECONDS: Final = 0.002  # a local disk is faster, and a prompt start is then worth the notifications
COSTLY_SHARE: Final = 0.1  # of the time, during which one transaction that notifies holds up the others
QUIET_SECONDS: Final = 5.0  # then the runner asks for notifications again, to find out how frequent they still are


class Reception(NamedTuple):
    """Whether the runner might miss a notification, and why. With the defaults, it misses none."""

    hears: bool = True  # those that are sent are known to arrive
    has_declined: bool = False  # it hears, but producers may have been told lately to send none
    is_quiet: bool = False  # it polls in their place, because they were too frequent


class Tally:
    """Counts what has happened in the last second."""

    def __init__(self) -> None:
        self.count = 0
        self._added: deque[tuple[float, int]] = deque()

    def add(self, count: int, now: float) -> None:
        self._added.append((now, count))
        self.count += count
        while self._added[0][0] <= now - 1:
            self.count -= self._added.popleft()[1]


class Pacer:
    """Decides when to follow the notifications of one sort, by looking for the work that they announce.

    While they are frequent, each look is followed by a pause. The pause doubles after a look that has found nothing,
    and halves after one that has found work. So a fleet makes about as many looks as its work needs, whatever its size.
    """

    def __init__(self, random: Callable[[], float] = random) -> None:
        self.due_at = inf  # when to look; infinity if nothing has been announced since the last look
        self._random = random
        self._heard = Tally()
        self._pause_seconds = 0.0
        self._resume_at = 0.0
        self._is_guess = False  # the next look is early because of `skip_pause`, so finding nothing proves little

    def heard(self, count: int, now: float) -> None:
        self._heard.add(count, now)
        self.due_at = min(self.due_at, self._resume_at if self._heard.count >= FREQUENT else now)

    def poll(self, now: float) -> None:
        """Plan a look as if a notification had come, because none will."""
        self.due_at = max(self._resume_at, now + SHORTEST_POLL_SECONDS)

    def skip_pause(self, now: float) -> None:
        """Follow the next notification at once. A job that ended here may have caused it, and others are pausing."""
        self._is_guess = self._is_guess or now < self._resume_at
        self._resume_at = 0.0
        if self.due_at < inf:
            self.due_at = 0.0

    def looked(self, now: float, *, found: bool, has_more: bool = False) -> None:
        """Note the result of a look, whatever has prompted it."""
        if found:
            self._pause_seconds = 0.0 if has_more else self._pause_seconds / 2
        elif self.due_at <= now and not self._is_guess:
            self._pause_seconds = min(max(2 * self._pause_seconds, FIRST_PAUSE_SECONDS), LONGEST_PAUSE_SECONDS)
        self.due_at = inf
        self._is_guess = False
        self._resume_at = now + self._pause_seconds * (1 - self._random() / 2)  # jitter keeps the runners apart


class Quiet:
    """Decides when a runner asks for no notifications, because they are frequent and commits are slow."""

    def __init__(self) -> None:
        self.until = -inf
        self._own = Tally()
        self._all = Tally()

    @property
    def is_frequent(self) -> bool:
        """Whether many notifications had concerned this runner when it last heard one."""
        return self._own.count >= FREQUENT

    def heard(self, now: float, *, own: int, total: int, commit_seconds: float) -> None:
        """Count notifications. Those for other runners' kinds hold up the same producers, so they add to the cost."""
        self._own.add(own, now)
        self._all.add(total, now)
        is_costly = commit_seconds >= SLOW_COMMIT_SECONDS and self._all.count * commit_seconds >= COSTLY_SHARE
        if self.is_frequent and is_costly:
            self.until = now + QUIET_SECONDS
