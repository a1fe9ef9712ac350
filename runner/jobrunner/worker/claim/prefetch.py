"""Decides how many jobs to claim, so that fast handlers never wait for a claim and no job waits behind slow ones.

A claim asks for one job per free worker, plus as many as the workers have recently finished in `AHEAD_SECONDS`. With
slow handlers, that adds none. In a backlog, a small claim is also "topped up" with a few more jobs.
"""

from math import ceil, inf
from typing import Final

AHEAD_SECONDS: Final = 0.1  # about this much work is claimed in advance
# A claim of one job costs nearly as much as a claim of several, so a backlog is not claimed job by job.
TOP_UP_SECONDS: Final = 0.25  # the most work that is added to a small claim
MAX_TOP_UP: Final = 8
LIMITS_SEEN_SECONDS: Final = 60.0  # after a job with a limit, more of them are expected for this long
START_MARGIN: Final = 3  # prefetch so little that a job with a rate waits for only a third of its time to start
CLAIM_MARGIN: Final = 2  # the waiting jobs should keep the workers busy for this many times as long as a claim takes
MAX_CLAIM: Final = 500
MAX_AHEAD: Final = 3 * MAX_CLAIM
MAX_UNREPORTED: Final = 5000  # jobs that the process may hold beyond its concurrency
LIMITED_GROWTH: Final = 3  # a claim of limited jobs asks for this many times what the last one got
THROTTLE_GROWTH: Final = 4  # if rate limits refuse a whole claim, the next is this many times larger


class Throughput:
    """The recent rate of completed runs, measured over windows of at least `window_seconds`."""

    def __init__(self, concurrency: int, window_seconds: float, now: float) -> None:
        self.per_second = 0.0
        self.per_busy_second = 0.0  # the rate of a single worker that never has to wait for a job
        self._concurrency = concurrency
        self._window_seconds = window_seconds
        self._measured_at = now
        self._completed = 0
        self._run_seconds = 0.0

    def measure(self, completed: int, now: float, run_seconds: float) -> None:
        seconds = now - self._measured_at
        if seconds <= self._window_seconds:
            return
        runs = completed - self._completed
        # Report a rate of zero unless the window had more runs than there are workers. Slow jobs that began together
        # also end together, which would look like a high rate.
        self.per_second = runs / seconds if runs > self._concurrency else 0.0
        self.per_busy_second = runs / (run_seconds - self._run_seconds) if run_seconds > self._run_seconds else 0.0
        self._measured_at = now
        self._completed = completed
        self._run_seconds = run_seconds


class Prefetch:
    """Sizes claims by the recent speed of the workers. Belongs to the fetcher's thread."""

    def __init__(self, concurrency: int, now: float) -> None:
        self.max_held = concurrency + MAX_UNREPORTED
        self.claim_seconds = AHEAD_SECONDS  # how long the last claim took
        self._ahead = 0  # jobs that may wait for a worker
        self._min_claim = 0
        self._max_claim = MAX_CLAIM
        self._may_top_up = False
        self._limits_seen_at = -inf
        self._ahead_seconds = AHEAD_SECONDS
        self._shortened_at = -inf
        self._current = Throughput(concurrency, AHEAD_SECONDS / 2, now)
        self._sustained = Throughput(concurrency, 2 * TOP_UP_SECONDS, now)

    @property
    def threshold(self) -> int:
        """The number of free workers at which to claim.

        While jobs are prefetched it is negative: -n means to claim when only n jobs are still waiting for a worker.
        That is when a third of the prefetched jobs have started. If claims are quick, it is when up to two thirds have,
        because fewer and larger claims cost less.
        """
        if not self._ahead:
            return 1
        needed = ceil(CLAIM_MARGIN * self.claim_seconds * self._current.per_second)
        return -min(max(needed, self._ahead // 3), self._ahead * 2 // 3)

    def measure(self, completed: int, now: float, run_seconds: float = 0.0) -> None:
        """Update the speed from the total number of completed runs, and their total duration."""
        self._current.measure(completed, now, run_seconds)
        self._sustained.measure(completed, now, run_seconds)
        if now - self._shortened_at > LIMITS_SEEN_SECONDS:
            self._ahead_seconds = AHEAD_SECONDS
        # If claims are slow, the workers are mostly idle, and can start jobs much faster than they have lately.
        in_time = max(
            self._current.per_second * self._ahead_seconds,
            min(self._current.per_busy_second * self._ahead_seconds, MAX_TOP_UP),
        )
        self._ahead = int(min(MAX_AHEAD, self._current.per_second * AHEAD_SECONDS, in_time))

    def expect_start_within(self, seconds: float, now: float) -> None:
        """Claim less in advance for a while, if jobs that must start this soon would otherwise be late."""
        if seconds / START_MARGIN <= self._ahead_seconds:
            self._ahead_seconds = seconds / START_MARGIN
            self._shortened_at = now

    def claim_size(self, *, free: int, held: int) -> int:
        """Return how many jobs to claim now, which may be none."""
        if free < self.threshold:
            return 0
        top_up = min(MAX_TOP_UP, int(self._sustained.per_second * TOP_UP_SECONDS)) if self._may_top_up else 0
        wanted = min(free + max(self._ahead, top_up), self._max_claim)
        return min(max(free, wanted, self._min_claim), MAX_CLAIM, self.max_held - held)

    def plan_top_up(self, *, full: bool, has_limits: bool, now: float) -> None:
        """Allow a top-up of the next claim only if this one was full, and no recent job had a limit.

        A job with a limit would tie up its lock key, slot or token while it waited for a worker.
        """
        if has_limits:
            self._limits_seen_at = now
        self._may_top_up = full and not self.expects_limits(now)

    def expects_limits(self, now: float) -> bool:
        """Return whether a recent claim had a job with a lock key, concurrency limit or rate."""
        return now - self._limits_seen_at <= LIMITS_SEEN_SECONDS

    def claimed(self, *, allowed: int, throttled: int, limited: bool) -> None:
        """Size the next claim by this one. `limited`: all its jobs have a lock key or a concurrency limit."""
        # If local rates have throttled the whole claim, claim more next time, to reach the jobs behind that backlog.
        self._min_claim = 0 if allowed else THROTTLE_GROWTH * throttled
        # Keep claims of limited jobs close to what their limits admit. The database locks and checks as many jobs as a
        # claim asks for, however few of them it can return.
        if allowed:
            self._max_claim = LIMITED_GROWTH * allowed if limited else MAX_CLAIM
