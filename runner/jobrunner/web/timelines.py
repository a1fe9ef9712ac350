"""Prepares the timeline of a job's page.

The database keeps only a job's latest start, and counts its attempts from 1 again after a wait or a replay. Its rows
alone would therefore seem out of order: a step before "Attempt 1 started", or attempt 1 after attempt 3.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from heapq import merge
from typing import Any, Final

WAITS: Final = ("wait", "sleep")


@dataclass(frozen=True, slots=True)
class Entry:
    """A row of `job_timeline`, or the beginning of a wait or sleep. A start may become "resumed" or "restarted"."""

    at: datetime
    event: str
    attempt: int | None = None
    actor: str | None = None
    detail: str | None = None
    is_recounted: bool = False  # its attempt has a lower number than the previous one, and no replay shows why


def entries(job_id: int, timeline: Sequence[Any], workflow: Sequence[Any]) -> list[Entry]:
    """Merge a job's own waits, from the rows of `job_workflow`, into its timeline."""
    events = [Entry(*row) for row in timeline if row.event != "partial"]
    own = [row for row in workflow if row.parent_id == job_id and row.type in WAITS and row.since]
    waits = [Entry(row.since, row.type, detail=row.name) for row in sorted(own, key=lambda row: row.since)]
    return list(_explained(merge(events, waits, key=lambda entry: entry.at)))


def hides_starts(shown: Sequence[Entry], *, has_progress: bool) -> bool:
    """Return whether the first sign that the job has run is not a start. Its progress may be the only sign."""
    signs = [each.event for each in shown if each.event in ("started", "step", "failed", *WAITS)]
    return signs[0] != "started" if signs else has_progress


def _explained(found: Iterable[Entry]) -> Iterator[Entry]:
    failed_attempt = 0  # the latest since the last replay
    has_run = False  # since that failure or replay
    for entry in found:
        event = entry.event
        if event == "started" and has_run:
            event = "resumed"
        elif event == "started" and entry.attempt == failed_attempt:
            event = "restarted"
        yield replace(entry, event=event, is_recounted=entry.attempt is not None and entry.attempt < failed_attempt)
        if event in ("failed", "replayed"):
            failed_attempt = entry.attempt or 0
            has_run = False
        elif event in ("step", *WAITS):
            has_run = True
