"""Tracks the rates that the database enforces across all runners: `max_rate`, and those per tenant and lock key.

No notification is sent when a token becomes available, so each claim reports when to claim again. It also reports how
soon its jobs must start. A job that started later could run together with the jobs of later tokens and exceed the rate,
so the fetcher releases it instead.
"""

from collections import deque
from collections.abc import Collection, Mapping
from math import inf
from typing import Final

from jobrunner.db.queries.worker import Claimed, KindRate

FIRST_RETRY_SECONDS: Final = 0.002  # when another claim had the bucket locked; doubles while claims stay empty
LONGEST_WAIT_SECONDS: Final = 0.25  # the longest wait for a token, so that a raised rate is noticed soon
START_SHARE: Final = 0.75  # the part of a job's time to start that it may spend queued; the rest is for waking a worker
MIN_START_SECONDS: Final = 0.02  # a runner cannot reliably start a job faster than this
LAG_SAMPLES: Final = 3  # the fastest of this many recent claims is the baseline for claim latency
# A process with --once or --max-jobs may end before it has that many samples, and so would never start a job behind a
# distant standby. It takes this much of its first wait for the standby to be normal.
DISTANT_STANDBY_SECONDS: Final = 0.25


def queued_seconds(start_within: float) -> float:
    """Return how long a job may wait for a worker, if it has to start within that many seconds."""
    return max(START_SHARE * start_within, MIN_START_SECONDS)


def start_seconds(claimed: Claimed) -> dict[str, float]:
    """Return how long the jobs of a claim may wait for a worker, for those of their kinds that have a rate."""
    return {
        kind: queued_seconds(rate.start_within)
        for kind, rate in claimed.rates.items()
        if rate.start_within is not None and any(row.job_kind == kind for row in claimed)
    }


class FleetRates:
    """The rate information from the latest claim. Used only by the fetcher's thread."""

    def __init__(self, *, has_job_limit: bool = False) -> None:
        self.claim_in_seconds = inf  # until a waiting job gets its token
        self.per_tenant_kinds: set[str] = set()
        self._reported: Mapping[str, KindRate] = {}
        self._retry_seconds = FIRST_RETRY_SECONDS
        self._lags: deque[float] = deque(maxlen=LAG_SAMPLES)
        self._normal_flush_seconds = DISTANT_STANDBY_SECONDS if has_job_limit else 0.0

    @property
    def awaited(self) -> bool:
        """Whether a due job is waiting for nothing but a token."""
        return self.claim_in_seconds < inf

    def last_reported(self, kinds: Collection[str]) -> dict[str, KindRate]:
        """Return what is known of the rates of these kinds, for a claim that has left them out."""
        return {kind: rate for kind, rate in self._reported.items() if kind in kinds}

    def start_by(self, claimed: Claimed, now: float) -> dict[str, float]:
        """Return the monotonic time by which the jobs of a claim must start, for each of their kinds that has a rate.

        The time counts from the claim on the server, plus the baseline lag: the shortest delay with which recent claims
        have arrived here. That lag does no harm, because it delays all jobs alike, and it also absorbs the offset
        between the server's clock and ours. A claim that takes longer to arrive leaves its jobs less time.
        """
        within = start_seconds(claimed)
        if not within:
            return {}
        claimed_at = claimed[0].claimed_epoch
        if not self._lags:  # or a stalled standby, during which other runners have taken tokens too, would seem normal
            stall_seconds = max(0.0, claimed.flush_seconds - self._normal_flush_seconds)
            self._lags.append(now - stall_seconds - claimed_at)
        self._lags.append(now - claimed_at)
        return {kind: claimed_at + min(self._lags) + seconds for kind, seconds in within.items()}

    def claimed(self, rates: Mapping[str, KindRate], *, found: bool) -> None:
        """Work out from a claim's report when to claim again.

        A `claim_in` of 0 means that a due job has a token now. If the claim was empty all the same, another claim
        probably had the bucket locked, so retry soon, with exponential backoff.
        """
        self._reported = rates
        self.per_tenant_kinds = {kind for kind, rate in rates.items() if rate.per_tenant}
        waits = [rate.claim_in for rate in rates.values() if rate.claim_in is not None]
        if found or 0 not in waits:
            self._retry_seconds = FIRST_RETRY_SECONDS
        elif self._retry_seconds < LONGEST_WAIT_SECONDS:
            self._retry_seconds *= 2
        else:  # those jobs are not held up by their rate, but by a lock or by max_running
            # Stop retrying, and leave them to the fetcher's ordinary polls.
            waits = [wait for wait in waits if wait > 0]
        self.claim_in_seconds = min(
            (min(wait or self._retry_seconds, LONGEST_WAIT_SECONDS) for wait in waits), default=inf
        )
