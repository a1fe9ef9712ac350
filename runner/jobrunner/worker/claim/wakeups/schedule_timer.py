"""Decides when to call `mdm.run_schedules`, which fires due schedules and resolves the waits that are over.

Each call reports when the next is due. Notifications and running jobs can bring that time forward.
"""

from math import inf
from typing import Final

from jobrunner.worker.claim.wakeups.pacing import Pacer, Reception

MIN_SECONDS: Final = 0.1
POLL_SECONDS: Final = 0.9  # the longest pause without notifications, or while jobs run: their ends may send none
MAX_SECONDS: Final = 10.0  # the longest pause otherwise, when notifications announce new schedules and ended waits
# A transaction that has decided not to notify may commit much later. So polls go on for this long.
DECLINED_SECONDS: Final = 60.0
WAITS_SEEN_SECONDS: Final = 10.0  # after a sign of a wait, any job that ends may be ending one
ERROR_SECONDS: Final = 60.0
TIMED_OUT_SECONDS: Final = 5.0


class ScheduleTimer:
    """Belongs to the fetcher's thread. Times are on the monotonic clock."""

    def __init__(self) -> None:
        self.is_behind = False  # the last run left something due, which another session may have been handling
        self._notifications = Pacer()
        self._planned_at = 0.0
        self._is_refused = False
        self._has_declined = False
        self._has_backlog = False
        self._declined_at = -inf
        self._waits_seen_at = -inf

    @property
    def due_at(self) -> float:
        return min(self._planned_at, self._notifications.due_at)

    def awaits_ended_jobs(self, now: float) -> bool:
        """Whether the end of a job would make the timer due. Any thread may ask."""
        has_waits = now - self._waits_seen_at < WAITS_SEEN_SECONDS
        return self._notifications.due_at < inf or (self._has_declined and has_waits)

    def reset(self) -> None:
        """Make the timer due, because notifications may have been missed."""
        self._planned_at = 0.0

    def heard(self, count: int, now: float) -> None:
        """Note notifications, each of which says that a schedule has changed or a wait may be over."""
        self._waits_seen_at = now
        self._notifications.heard(count, now)

    def claimed(self, now: float, reception: Reception, *, is_full: bool) -> None:
        """Poll if producers may have been told not to notify. A runner that has become idle does so almost at once."""
        self._has_declined = reception.has_declined
        self._has_backlog = is_full
        if reception.has_declined:
            self._declined_at = now
            self.run_soon(now, POLL_SECONDS if is_full or reception.is_quiet else MIN_SECONDS)

    def job_ended(self, now: float) -> None:
        """Look at once if a job of this runner may have ended a wait. The other runners can then take their time."""
        self._notifications.skip_pause(now)
        if self.awaits_ended_jobs(now):
            self.run_soon(now, MIN_SECONDS if self._has_backlog else 0)  # a backlog leaves no worker for the waiter

    def run_soon(self, now: float, seconds: float | None = None) -> None:
        """Make the timer due within `seconds`, or `POLL_SECONDS`, because a wait may end without a notification.

        This does not shorten the pause after an error.
        """
        if not self._is_refused:
            self._planned_at = min(self._planned_at, now + (POLL_SECONDS if seconds is None else seconds))

    def ran(self, now: float, *, jobs: int, next_seconds: float, hears: bool) -> None:
        """Plan the next call from the answer to this one: how many jobs became due, and when more will."""
        self.is_behind = next_seconds <= 0
        longest = MAX_SECONDS if hears and now - self._declined_at > DECLINED_SECONDS else POLL_SECONDS
        self._plan(now, min(max(MIN_SECONDS, next_seconds), longest), jobs=jobs, is_refused=False)

    def refused(self, now: float, *, timed_out: bool) -> None:
        """Pause after a call that has failed. After a timeout, an immediate retry would keep out every claim."""
        self._plan(now, TIMED_OUT_SECONDS if timed_out else ERROR_SECONDS, jobs=0, is_refused=True)

    def _plan(self, now: float, seconds: float, *, jobs: int, is_refused: bool) -> None:
        self._planned_at = now + seconds
        self._is_refused = is_refused
        self._notifications.looked(now, found=jobs > 0)
        if jobs:
            self._waits_seen_at = now
