"""Decides when to claim next: at once, after a notification, or at the next poll. It needs no database."""

from math import inf
from typing import Final, NamedTuple

from jobrunner.worker.claim.wakeups.pacing import Pacer, Reception
from jobrunner.worker.retry_timer import RetryTimer

FIRST_POLL_SECONDS: Final = 0.05  # the shortest pause between polls; it doubles up to LONGEST_POLL_SECONDS
LONGEST_POLL_SECONDS: Final = 1.0
THROTTLED_POLL_SECONDS: Final = 0.1  # no notification announces that a rate-limited job is due


class ClaimResult(NamedTuple):
    """What the latest claim says about the next."""

    found: bool
    is_full: bool = False
    has_more: bool = False  # it was not full, but may have left due jobs behind
    needs_polls: bool = False  # jobs may soon become claimable for a reason that sends no notification
    is_throttled: bool = False  # jobs are waiting for a rate that this process keeps
    token_seconds: float = inf  # until a job gets its token from a rate that the database keeps


class ClaimTimer:
    """Belongs to the fetcher's thread. Times are on the monotonic clock."""

    def __init__(self, retries: RetryTimer) -> None:
        self.notifications = Pacer()  # those that name one of the runner's kinds
        self._retries = retries
        self._poll_at = 0.0  # 0 means at once, for jobs that are expected
        self._poll_seconds = FIRST_POLL_SECONDS

    @property
    def due_at(self) -> float:
        return min(self._poll_at, self.notifications.due_at, self._retries.due_at)

    def sleep_until(self, now: float) -> float:
        """Return when the fetcher must wake up. If a claim is due already, a worker that becomes free will wake it."""
        due_at = self.due_at
        return due_at if now < due_at else now + LONGEST_POLL_SECONDS

    def expect_jobs(self) -> None:
        """Claim at once, because jobs are probably due."""
        self._poll_at = 0.0

    def poll(self, now: float) -> None:
        """Claim at once, although no job is expected."""
        self._poll_at = min(self._poll_at, now)

    def claimed(self, result: ClaimResult, reception: Reception, *, began: float, now: float) -> None:
        """Plan the next claim."""
        was_poll = self._poll_at > 0 and self.notifications.due_at > began
        self._retries.claimed(began)
        self.notifications.looked(now, found=result.found, has_more=result.is_full)
        if reception.is_quiet:
            self.notifications.poll(now)
        # If a poll has found a job, such as a delayed one, more may come due soon.
        expects_jobs = result.found if was_poll else (result.needs_polls or not reception.hears)
        if not reception.is_quiet and (expects_jobs or reception.has_declined):
            self._poll_seconds = FIRST_POLL_SECONDS
        if result.is_full or result.has_more or (result.found and not reception.hears):
            self.expect_jobs()
            return
        self._poll_at = now + min(self._poll_seconds, result.token_seconds)
        longest = THROTTLED_POLL_SECONDS if result.is_throttled else LONGEST_POLL_SECONDS
        self._poll_seconds = min(2 * self._poll_seconds, longest)
