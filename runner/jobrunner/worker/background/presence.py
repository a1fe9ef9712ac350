"""Tells recovery which sessions prove that this process lives, and when it will have stopped; see mdm._gone_runners."""

from math import inf
from time import monotonic
from typing import Final

from psycopg.pq import TransactionStatus

from jobrunner.db.queries.process import report_sessions
from jobrunner.db.session import Session

# A report is repeated, because the runner's row may have been deleted. So one also follows every pause that the
# database counts as a break.
REPEAT_SECONDS: Final = 10.0


class Presence:
    """Runs in the heartbeat's thread. The runner's main thread may use `include` and `note_stopping`."""

    def __init__(self, runner_id: str, session: Session) -> None:
        self._runner_id = runner_id
        self._session = session
        self._sessions = [session]
        self._grace_ends_at = inf
        self._reported: tuple[list[int], float] | None = None
        self._due_at = 0.0

    def include(self, *sessions: Session) -> None:
        """Add sessions that stay open for as long as the runner works."""
        self._sessions += sessions

    def note_stopping(self, grace_ends_at: float) -> None:
        """Promise that the process exits at this monotonic time, with all its handlers. Infinity promises nothing."""
        self._grace_ends_at = grace_ends_at

    def report(self) -> None:
        """Update the database if something has changed, or it is time. Does nothing without a connection."""
        if self._session.is_pooled or self._session.status is not TransactionStatus.IDLE:
            return
        pids = [each.backend_pid for each in self._sessions if each.backend_pid is not None]
        grace_ends_at = self._grace_ends_at
        now = monotonic()
        if (pids, grace_ends_at) == self._reported and now < self._due_at:
            return
        grace_seconds = grace_ends_at - now if grace_ends_at < inf else None
        is_registered = self._session.run(report_sessions(self._runner_id, pids, grace_seconds=grace_seconds))
        self._reported = (pids, grace_ends_at) if is_registered else None
        self._due_at = now + REPEAT_SECONDS
