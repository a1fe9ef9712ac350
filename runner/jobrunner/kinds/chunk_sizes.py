"""Lets a job that has given way resume with the chunk size that it had found.

Starting over would be slow for cheap rows, and for expensive rows it would keep other jobs waiting in every turn.
"""

from __future__ import annotations

from typing import Final

from jobrunner.errors import Snooze
from jobrunner.job import Context, Job

MAX_REMEMBERED: Final = 10_000  # a job that another process resumes leaves its entry behind

_rows_by_job: Final[dict[int, int]] = {}


def is_resuming(job: Job) -> bool:
    """Return whether a job has given way in this process after a chunk. Ask before `first_rows`."""
    return job.id in _rows_by_job


def first_rows(job: Job, default: int) -> int:
    """Return the size of a run's first chunk."""
    return _rows_by_job.pop(job.id, default)


def give_way(job: Job, ctx: Context, rows: int) -> None:
    """Call `ctx.give_way`. If that ends the run, remember the size of the next chunk."""
    try:
        ctx.give_way()
    except Snooze:
        if len(_rows_by_job) >= MAX_REMEMBERED:
            _rows_by_job.clear()
        _rows_by_job[job.id] = rows
        raise
