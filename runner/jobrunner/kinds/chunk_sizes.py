"""Finds the chunk size at which a job's chunks take a given time, and keeps it while the job gives way.

Starting over would be slow for cheap rows, and for expensive rows it would keep other jobs waiting in every turn.
"""

from dataclasses import dataclass, replace
from statistics import median_low
from typing import Final

from jobrunner.errors import GaveWay
from jobrunner.model.job import Context, Job

MAX_ROWS: Final = 5000
MAX_REMEMBERED: Final = 10_000  # a job that another process resumes leaves its entry behind
CHUNKS_BETWEEN_PROBES: Final = 20
SAMPLES: Final = 5  # their median ignores a stall
CHUNKS_BETWEEN_FIRST_PROBES: Final = 2  # until there are that many samples


@dataclass(slots=True)
class ChunkSize:
    """The number of rows for the next chunk, such that it takes about `target_seconds`.

    A chunk also has an overhead, which fewer rows would not shorten: mainly round trips and the commit. So
    now and then a chunk of one row, a probe, measures it. If it takes up most of the target, chunks may take longer.
    """

    rows: int
    target_seconds: float
    single_row_seconds: tuple[float, ...] = ()  # of the latest chunks of one row
    chunks_since_probe: int = 0
    rows_after_probe: int | None = None  # set while the next chunk is a probe
    is_resumed: bool = False  # the size is from an earlier run, which gave way after a chunk

    def adjust(self, seconds: float) -> None:
        """Choose the next size, after a chunk of the present size took `seconds`."""
        if seconds < self._overhead_seconds() / 3:  # whatever made the chunks slow has ended
            self.single_row_seconds = ()
        if self.rows == 1:
            self.single_row_seconds = (*self.single_row_seconds, seconds)[-SAMPLES:]
        self.rows = self.rows_after_probe or self._fitting_rows(seconds)
        self.rows_after_probe = None
        self.chunks_since_probe += 1
        has_samples = len(self.single_row_seconds) == SAMPLES
        if self.chunks_since_probe > (CHUNKS_BETWEEN_PROBES if has_samples else CHUNKS_BETWEEN_FIRST_PROBES):
            self.chunks_since_probe = 0
            if self.rows > 1:
                self.rows_after_probe = self.rows
                self.rows = 1
            else:  # only a second row can show whether the time is that of the row, or overhead
                self.rows = 2

    def _overhead_seconds(self) -> float:
        return median_low(self.single_row_seconds or (0.0,))

    def _fitting_rows(self, seconds: float) -> int:
        overhead_seconds = self._overhead_seconds()
        # Beside a large overhead, the rows get up to the target for themselves, and at least half the overhead, or its
        # variation would hide their time. They never get as much as the overhead, which may be one slow row's time.
        rows_seconds = max(min(0.75 * overhead_seconds, self.target_seconds), 0.5 * overhead_seconds)
        allowed_seconds = max(self.target_seconds, overhead_seconds + rows_seconds)
        rows = self.rows * allowed_seconds / max(seconds, 0.001)
        return 1 if rows < 2 else min(round(rows), 2 * self.rows, MAX_ROWS)


_size_by_job: Final[dict[int, ChunkSize]] = {}


def first_size(job: Job, rows: int, target_seconds: float) -> ChunkSize:
    """Return the size with which the job gave way, or else a new one."""
    return _size_by_job.pop(job.id, ChunkSize(rows, target_seconds))


def give_way(job: Job, ctx: Context, size: ChunkSize) -> None:
    """Call `ctx.give_way`. If that ends the run, remember the size of the next chunk."""
    try:
        ctx.give_way()
    except GaveWay:
        if len(_size_by_job) >= MAX_REMEMBERED:
            _size_by_job.clear()
        _size_by_job[job.id] = replace(size, is_resumed=True)
        raise
