"""Rate limits: a token bucket per tenant and kind, in the process. Pure: clock and random are arguments.

A job that finds no token is due again after k / rps seconds, if it is the k-th of those that are at least as urgent.
The first few of a priority form a short queue that is looked at often, so that no token is wasted. The rest wait behind
them, and are not claimed before their turn.
"""

import threading
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from random import random
from time import monotonic
from typing import Final

from jobrunner.context import Grant
from jobrunner.db.queries.process import RateLimit
from jobrunner.errors import GAVE_WAY
from jobrunner.model.job import ClaimedRow

HORIZON_SECONDS: Final = 900.0  # a job that gets no token is postponed by at most this
# Randomizes a delay by this share of one token's interval, or of HORIZON_SECONDS if the delay is capped.
JITTER: Final = 0.1
# The queue of briefly postponed jobs covers this many seconds, or this many jobs if they take longer.
SOON_SECONDS: Final = 1.0
SOON_JOBS: Final = 20
LATE_SECONDS: Final = 0.25  # a job that was postponed may come so late without the loss of a token
SLOW_RPS: Final = 0.05  # at slower rates, polling once a second is enough
# A backlog's jobs come for each token. It counts as gone, as after a cancellation, once this many tokens and those of
# SOON_SECONDS are left over. The jobs' times need not match the tokens', so up to two may be left in a living backlog.
SPARE_TOKENS: Final = 2
KEEP_SECONDS: Final = 0.25  # a running job may come so late for the token that it waits for
MAX_BACKLOGS: Final = 16  # of one bucket. Jobs of further, less urgent priorities share the last backlog

Key = tuple[str, str]
TokenRequest = tuple[str | None, str, int]  # a job's tenant, kind and priority


def has_given_way(row: ClaimedRow) -> bool:
    return row.last_error == f"released: {GAVE_WAY}"


@dataclass(frozen=True, slots=True)
class Cap:
    """The limit of a provider, over all tenants, for this process."""

    rps: float
    burst: int


@dataclass(slots=True)
class Backlog:
    """The postponed jobs of one priority."""

    soon_until: float = 0.0  # those of the short queue have been postponed up to here
    until: float = 0.0  # and all of them up to here
    second_look_at: float = 0.0  # its first jobs come back then, in case the more urgent ones have just been cancelled


@dataclass(slots=True)
class Bucket:
    """The tokens of one tenant and kind, or of a whole kind."""

    rps: float
    burst: int
    tokens: float
    filled_at: float
    backlogs: dict[int, Backlog] = field(default_factory=dict)  # by priority
    overflow: float = 0.0  # the tokens that have found no room since a job was last postponed
    deducted: tuple[float, float] = (0.0, 0.0)  # the period whose growth earlier refunds have left out
    kept_until: float = 0.0  # a running job waits for the next token, so no other job starts before then

    @property
    def available(self) -> int:
        """How many tokens can be taken. A rate of 0 allows no burst either."""
        return int(self.tokens) if self.rps else 0

    @property
    def seconds_to_token(self) -> float:
        """How long it takes until there is a token."""
        return max(0.0, 1 - self.tokens) / self.rps if self.rps else inf

    def keep_token(self, now: float, needed_in_seconds: float) -> None:
        """Keep the last token for a running job, unless its other rate makes it wait for long: see mdm._keep_token."""
        if needed_in_seconds < inf and self.available <= 1:
            lead_seconds = needed_in_seconds - self.seconds_to_token
            if lead_seconds < min(1 / self.rps, KEEP_SECONDS):
                self.kept_until = now + needed_in_seconds + KEEP_SECONDS

    def fill(self, now: float) -> None:
        """Add the tokens that have grown, and forget the backlogs whose jobs are all due again, or gone."""
        if self.backlogs:
            self.backlogs = {priority: each for priority, each in self.backlogs.items() if now < each.until}
        room = self.burst + (self.rps * LATE_SECONDS if self.backlogs else 0)
        grown = self.tokens + self.rps * max(0.0, now - self.filled_at)
        self.tokens = min(room, grown)
        self.overflow += grown - self.tokens
        self.filled_at = now
        if self.tokens + self.overflow > SPARE_TOKENS + self.rps * SOON_SECONDS:
            self.backlogs.clear()

    def refund(self, taken_at: float, now: float) -> None:
        """Put back a token, less what has grown since it was taken: the bucket might otherwise have been full."""
        self.fill(now)
        since, until = self.deducted if taken_at <= self.deducted[1] else (taken_at, taken_at)
        grown = self.rps * (max(0.0, since - taken_at) + max(0.0, now - until))
        if grown < 1:
            self.tokens = max(self.tokens, min(self.burst, self.tokens + 1 - grown))
            self.deducted = (min(since, taken_at), now)

    def postpone(self, priority: int, now: float, drawn: float) -> float:
        """Say in how many seconds a job that got no token has to come back."""
        # a rate of 0, or next to it, must not divide
        step = 1 / self.rps if self.rps * HORIZON_SECONDS > 1 else HORIZON_SECONDS
        horizon = now + HORIZON_SECONDS
        self.overflow = 0.0
        backlog = self._backlog_of(priority, second_look_at=now + SPARE_TOKENS * step + SOON_SECONDS + LATE_SECONDS)
        more_urgent = (each.until for other, each in self.backlogs.items() if other < priority)
        ahead_until = max([backlog.soon_until, *more_urgent])
        if ahead_until > backlog.soon_until and now < backlog.second_look_at < ahead_until:
            backlog.until = max(backlog.until, ahead_until)  # which keeps the backlog until these jobs are back
            return backlog.second_look_at - now
        jitter = JITTER * drawn
        if ahead_until - now < max(SOON_SECONDS, SOON_JOBS * step):
            grown_seconds = self.tokens * step if step < HORIZON_SECONDS else 0.0  # of the next token
            until = backlog.soon_until = min(max(ahead_until, now - grown_seconds) + step, horizon)
            if priority < max(self.backlogs) and until < horizon:
                jitter = 0.0  # or a less urgent job could come first, and take the token
        else:
            until = min(max(backlog.until, ahead_until) + step, horizon)
        backlog.until = max(backlog.until, until)
        delay = until - now + jitter * min(until - now, step)
        return delay if delay <= HORIZON_SECONDS else HORIZON_SECONDS * (1 - JITTER * drawn)

    def _backlog_of(self, priority: int, second_look_at: float) -> Backlog:
        """Return the backlog of a priority, after adding it if there is none."""
        if priority not in self.backlogs and len(self.backlogs) == MAX_BACKLOGS:
            *_, second_last, last = sorted(self.backlogs)
            merged = self.backlogs[second_last]
            merged.until = max(merged.until, self.backlogs.pop(last).until)
            second_look_at = 0.0  # or jobs whose backlog was merged could come back for ever
        return self.backlogs.setdefault(priority, Backlog(second_look_at=second_look_at))


class LocalRates:
    """The buckets of the process. The fetcher and the handlers take tokens, and a RateReader brings settings."""

    def __init__(
        self,
        caps: Mapping[str, Cap] | None = None,
        clock: Callable[[], float] = monotonic,
        random: Callable[[], float] = random,
    ) -> None:
        self._clock, self._random = clock, random
        self.free_kinds: Collection[str] = ()  # their handlers pay for all of their work
        self._lock = threading.Lock()
        self._buckets: dict[Key, Bucket] = {}
        self._awaited_until = 0.0
        self._refunds: deque[tuple[str | None, str, float]] = deque()
        self._caps = {kind: Bucket(cap.rps, cap.burst, cap.burst, clock()) for kind, cap in (caps or {}).items()}

    def configure(self, limits: Iterable[RateLimit]) -> dict[Key, str]:
        """Take the settings as they are now; give the problems of those that cannot be used and are left out."""
        problems: dict[Key, str] = {}
        buckets: dict[Key, Bucket] = {}
        for limit in limits:
            key = (limit.tenant_id, limit.job_kind)
            if limit.problem is not None or limit.rps is None or limit.burst is None:
                problems[key] = limit.problem or "rps or burst is missing"
                continue
            old = self._buckets.get(key)
            if old is None or (old.rps, old.burst) != (limit.rps, limit.burst):
                tokens = min(old.tokens, limit.burst) if old is not None else limit.burst
                old = Bucket(limit.rps, limit.burst, tokens, self._clock())
            buckets[key] = old
        self._buckets = buckets
        return problems

    @property
    def awaited(self) -> bool:
        """Whether jobs that were postponed are still to come, so many that it pays to look more often."""
        return self._clock() < self._awaited_until

    def apply_to(self, rows: Sequence[ClaimedRow]) -> bool:
        """Return whether any of these jobs has a rate limit."""
        if not self._buckets and not self._caps:
            return False
        return any(row.job_kind in self._caps or (row.tenant_id, row.job_kind) in self._buckets for row in rows)

    def needs_token(self, row: ClaimedRow) -> bool:
        """A job that resumes after giving way has paid already. If it were postponed, the next could begin first."""
        return not has_given_way(row) and row.job_kind not in self.free_kinds

    def sort(self, rows: Sequence[ClaimedRow]) -> tuple[Sequence[ClaimedRow], list[tuple[ClaimedRow, float]]]:
        """Split claimed rows into the allowed jobs, and pairs of a throttled job and its delay in seconds."""
        if not self.apply_to(rows):
            return rows, []
        requests = [(row.tenant_id, row.job_kind, row.priority) for row in rows if self.needs_token(row)]
        taken = iter(self.take_all(requests))
        delays = [next(taken) if self.needs_token(row) else None for row in rows]
        allowed = [row for row, delay in zip(rows, delays, strict=True) if delay is None]
        return allowed, [(row, delay) for row, delay in zip(rows, delays, strict=True) if delay is not None]

    def take_all(self, jobs: list[TokenRequest]) -> list[float | None]:
        """Call `take` for each job."""
        return [self.take(*job) for job in jobs]

    def take(self, tenant_id: str | None, job_kind: str, priority: int) -> float | None:
        """Take a token of the tenant and one of the provider (None), or say in how many seconds to come back."""
        with self._lock:
            now = self._clock()
            self._apply_refunds(now)
            buckets = self._buckets_of(tenant_id, job_kind)
            for bucket in buckets:
                bucket.fill(now)
                if bucket.available < 1 or now < bucket.kept_until:
                    delay = bucket.postpone(priority, now, self._random())
                    if bucket.available:  # `postpone` counts on the token that is kept
                        delay = max(delay, min(1 / bucket.rps, KEEP_SECONDS))
                    if bucket.rps > SLOW_RPS:
                        self._awaited_until = max(self._awaited_until, now + delay)
                    return delay
            for bucket in buckets:
                bucket.tokens -= 1
            return None

    def take_up_to(self, tenant_id: str | None, job_kind: str, count: int) -> Grant:
        """Take as many of `count` tokens as there are. If some are missing, no job starts with the next one."""
        with self._lock:
            now = self._clock()
            self._apply_refunds(now)
            buckets = self._buckets_of(tenant_id, job_kind)
            for bucket in buckets:
                bucket.fill(now)
            granted = min([count, *(bucket.available for bucket in buckets)])
            for bucket in buckets:
                bucket.tokens -= granted
                if granted:
                    bucket.kept_until = 0.0
            if granted == count:
                return Grant(granted, 0.0)
            seconds = max(bucket.seconds_to_token for bucket in buckets)
            for bucket in buckets:
                bucket.keep_token(now, seconds)
            return Grant(granted, seconds)

    def put_back(self, tenant_id: str | None, job_kind: str, count: int) -> None:
        """Return tokens that a handler has just taken, and does not need."""
        with self._lock:
            for bucket in self._buckets_of(tenant_id, job_kind):
                bucket.tokens += count  # the next `fill` cuts them to the burst

    def refund(self, tenant_id: str | None, job_kind: str, taken_at: float) -> None:
        """Return the tokens of a job that has not started."""
        self._refunds.append((tenant_id, job_kind, taken_at))

    def _apply_refunds(self, now: float) -> None:
        while self._refunds:
            tenant_id, job_kind, taken_at = self._refunds.popleft()
            for bucket in self._buckets_of(tenant_id, job_kind):
                bucket.refund(taken_at, now)

    def _buckets_of(self, tenant_id: str | None, job_kind: str) -> list[Bucket]:
        found = (self._buckets.get((tenant_id or "", job_kind)), self._caps.get(job_kind))
        return [bucket for bucket in found if bucket is not None]
