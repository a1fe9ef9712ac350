"""Decides when a child must be killed, and which of its jobs are to blame."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from time import monotonic
from typing import Final

from jobrunner.supervisor.child import Child
from jobrunner.supervisor.scoreboard import Running

SILENT_SECONDS: Final = 0.7  # the child has missed several reports
FROZEN_SECONDS: Final = 2.0
MIN_GRACE_SECONDS: Final = 0.5  # even with --grace 0, a handler needs a moment to learn of its timeout
DOMINANCE: Final = 4  # the holder of the GIL uses at least this many times the CPU of any other handler


@dataclass(frozen=True, slots=True)
class Kill:
    """The decision to kill a child."""

    reason: str
    culprits: Sequence[Running] | None  # None if unknown, which makes it a crash


class Deadlines:
    """Watches one child. `revoked` asks the database, because a frozen child cannot notice a cancellation."""

    def __init__(self, child: Child, grace_seconds: float, revoked: Callable[[Sequence[Running]], set[int]]) -> None:
        self._child = child
        self._grace_seconds = max(grace_seconds, MIN_GRACE_SECONDS)
        self._revoked = revoked
        self._revoked_at: dict[int, float] = {}  # by lease number
        self._ticks_at_freeze: dict[int, int] = {}  # by thread id
        self._judge_at: float | None = None

    def check(self) -> Kill | None:
        if self._child.started and self._child.started.is_spared:
            return None
        heard_at = self._child.heard_at
        running = self._child.scoreboard.running()
        stuck = {job for job in running if job.deadline + max(self._grace_seconds, job.cleanup_seconds) < heard_at}
        if stuck:
            late = [job for job in running if job in stuck or job.cancelled_at < heard_at]
            return Kill("stuck", [job for job in late if not job.blocked_by_others] or None)
        if not running or monotonic() - heard_at < SILENT_SECONDS:
            self._judge_at = None
            self._revoked_at.clear()
        elif self._judge_at is None:
            self._ticks_at_freeze = self._cpu_ticks(running)
            self._judge_at = monotonic() + FROZEN_SECONDS - SILENT_SECONDS
        elif monotonic() >= self._judge_at:
            kill = self._check_frozen(running)
            self._judge_at = monotonic() + SILENT_SECONDS
            return kill if self._child.heard_at == heard_at else None
        return None

    def _check_frozen(self, running: Sequence[Running]) -> Kill | None:
        """All handlers of a frozen process are late, but only the one that holds the GIL is at fault."""
        now = monotonic()
        deadlines = {job: min(job.deadline, self._revoked_at.get(job.lease_no, job.deadline)) for job in running}
        if any(deadline + self._grace_seconds < now for deadline in deadlines.values()):
            holder = self._gil_holder(running)
            return Kill("frozen", [holder] if holder and deadlines[holder] < now else None)
        for lease_no in self._revoked(running):
            self._revoked_at.setdefault(lease_no, now)
        return None

    def _gil_holder(self, running: Sequence[Running]) -> Running | None:
        """Return the only handler that has been computing. Async handlers share a thread and cannot be told apart."""
        ticks = self._cpu_ticks(running)
        used = {job: ticks[job.thread_id] - self._ticks_at_freeze.get(job.thread_id, 0) for job in running}
        busiest, *others = sorted(running, key=used.__getitem__, reverse=True)
        return busiest if all(used[busiest] > DOMINANCE * max(1, used[job]) for job in others) else None

    def _cpu_ticks(self, running: Sequence[Running]) -> dict[int, int]:
        return {thread: _thread_ticks(self._child.pid, thread) for thread in {job.thread_id for job in running}}


def _thread_ticks(pid: int, thread_id: int) -> int:
    """Return a thread's user and system time, or 0 on systems without /proc."""
    try:
        fields = Path(f"/proc/{pid}/task/{thread_id}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return 0
    return int(fields[11]) + int(fields[12])
