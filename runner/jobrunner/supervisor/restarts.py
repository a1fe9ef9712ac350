"""Decides how long a slot waits before it starts the next child, and when its children keep failing to start."""

from time import monotonic
from typing import Final

from jobrunner.supervisor.child import Child
from jobrunner.worker.config import Mode

FIRST_BACKOFF_SECONDS: Final = 0.1
MAX_BACKOFF_SECONDS: Final = 30.0
STABLE_SECONDS: Final = 10.0  # a child that has lived this long has shown that it can start
MAX_FAILED_STARTS: Final = 5  # a drain gives up when this many children in a row die without starting a job
MAX_FAILED_STARTS_SERVING: Final = 8  # with 13 seconds of backoff, because giving up stops the other children too


class Restarts:
    """The record of one slot. Its thread writes it."""

    def __init__(self, mode: Mode) -> None:
        self.backoff_seconds = 0.0
        self._failed_starts = 0
        self._max_failed_starts = MAX_FAILED_STARTS_SERVING if mode is Mode.SERVE else MAX_FAILED_STARTS

    @property
    def keep_failing(self) -> bool:
        return self._failed_starts >= self._max_failed_starts

    def reset(self) -> None:
        self.backoff_seconds = 0.0
        self._failed_starts = 0

    def note_death(self, child: Child, *, was_killed: bool) -> None:
        """Forget earlier failures, as far as this child has shown that it could work."""
        if has_worked(child):
            self._failed_starts = 0
        # A job that may have caused the exit backs off itself, and must not delay the others.
        if is_stable(child) or was_killed or child.scoreboard.running():
            self.backoff_seconds = 0.0

    def note_failure(self, *, is_failed_start: bool) -> None:
        self.backoff_seconds = min(max(FIRST_BACKOFF_SECONDS, 2 * self.backoff_seconds), MAX_BACKOFF_SECONDS)
        self._failed_starts += is_failed_start


def is_stable(child: Child) -> bool:
    return monotonic() - child.started_at > STABLE_SECONDS


def has_worked(child: Child) -> bool:
    return child.scoreboard.starts > 0 or is_stable(child)
