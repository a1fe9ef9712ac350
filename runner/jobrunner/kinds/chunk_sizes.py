"""Finds the chunk size at which a job's chunks take a given time, and keeps it while the job gives way.

Starting over would be slow for cheap rows, and for expensive rows it would keep other jobs waiting in every turn.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from jobrunner.errors import Snooze
from jobrunner.job import Context, Job

MAX_ROWS: Final = 5000
MAX_REMEMBERED: Final = 10_000  # a job that another process resumes leaves its entry behind
# If half the rows still take this share of the time, most of that time is overhead, such as a slow commit.
OVERHEAD_SHARE: Final = 0.75
# Chunks then grow while they take at most the first multiple of the overhead, and do not shrink up to the second.
GROW_UP_TO: Final = 1.2
KEEP_UP_TO: Final = 1.5
# A stall can leave a size too small to halve or to grow by a whole row. So a small size that stays is tried doubled.
FEW_ROWS: Final = 32
CHUNKS_BETWEEN_TRIALS: Final = 25


@dataclass(slots=True)
class ChunkSize:
    """The number of rows for the next chunk. It stops shrinking when that does not shorten the chunks."""

    rows: int
    target_seconds: float
    overhead_seconds: float = 0.0  # the time that any chunk takes, if that is known to be most of it
    # The most rows and the longest time since the size last halved.
    peak_rows: int = 0
    peak_seconds: float = 0.0
    repeats: int = 0  # of the present size
    is_resumed: bool = False  # the size is from an earlier run, which gave way after a chunk

    def adjust(self, seconds: float) -> None:
        """Choose the next size, after a chunk of the present size took `seconds`."""
        self._estimate_overhead(seconds)
        rows = int(self.rows * self.target_seconds / max(seconds, 0.001))
        if seconds <= GROW_UP_TO * self.overhead_seconds:
            rows = 2 * self.rows
        elif seconds <= KEEP_UP_TO * self.overhead_seconds:
            rows = max(rows, self.rows)
        else:
            self.overhead_seconds = 0.0
        rows = max(1, min(rows, 2 * self.rows, MAX_ROWS))
        if rows == self.rows < FEW_ROWS and self.repeats >= CHUNKS_BETWEEN_TRIALS:
            rows *= 2
        self.repeats = self.repeats + 1 if rows == self.rows else 0
        self.rows = rows

    def _estimate_overhead(self, seconds: float) -> None:
        if seconds < OVERHEAD_SHARE * self.overhead_seconds:
            self.overhead_seconds = 0.0
        if 2 * self.rows > self.peak_rows:
            self.peak_rows = max(self.peak_rows, self.rows)
            self.peak_seconds = max(self.peak_seconds, seconds)
            return
        if seconds > OVERHEAD_SHARE * self.peak_seconds:
            self.overhead_seconds = min(seconds, self.peak_seconds)
        self.peak_rows = self.rows
        self.peak_seconds = seconds


_size_by_job: Final[dict[int, ChunkSize]] = {}


def first_size(job: Job, rows: int, target_seconds: float) -> ChunkSize:
    """Return the size with which the job gave way, or else a new one."""
    return _size_by_job.pop(job.id, ChunkSize(rows, target_seconds))


def give_way(job: Job, ctx: Context, size: ChunkSize) -> None:
    """Call `ctx.give_way`. If that ends the run, remember the size of the next chunk."""
    try:
        ctx.give_way()
    except Snooze:
        if len(_size_by_job) >= MAX_REMEMBERED:
            _size_by_job.clear()
        _size_by_job[job.id] = replace(size, is_resumed=True)
        raise
