"""Tells jobs that postpone themselves forever from a backlog that merely needs many retries."""

import json
from collections import Counter
from typing import Final

MAX_SKIPPED_DELAYS: Final = 200  # of one job and its ancestors; far more than the retries of a job


class SkippedDelays:
    """Counts the skipped delays of each job. A job that appears later inherits the count of those that just ran."""

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}
        self._inherited = 0
        self._cool_downs: Counter[int] = Counter()
        self._always_refused: str | None = None  # the kind of such a job

    def count(self, pending: list[str]) -> None:
        """Take the rows of SKIP_DELAYS. Raises RuntimeError if a job has been delayed too often."""
        highest = 0
        for job_id, job_kind, is_delayed in map(json.loads, pending):
            count = self._counts[job_id] = self._counts.get(job_id, self._inherited) + is_delayed
            if count > MAX_SKIPPED_DELAYS:
                raise RuntimeError(
                    f"{job_kind} is still postponing itself after {MAX_SKIPPED_DELAYS} delays: pass delayed=False"
                )
            if is_delayed:
                highest = max(highest, count)
        self._inherited = highest

    def note_cool_down(self, job_id: int, job_kind: str) -> None:
        """Note that a job has raised `RateLimited`."""
        self._cool_downs[job_id] += 1
        if self._cool_downs[job_id] > MAX_SKIPPED_DELAYS:
            self._always_refused = job_kind

    def check_cool_downs(self) -> None:
        """Raise RuntimeError if a job has raised `RateLimited` too often."""
        if self._always_refused is not None:
            raise RuntimeError(
                f"{self._always_refused} still raises RateLimited after {MAX_SKIPPED_DELAYS} cool-downs: "
                "let the provider accept a call in the end, or pass delayed=False"
            )
