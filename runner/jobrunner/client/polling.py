"""Waits for the end of a job by polling, which works with every driver and behind a pooler."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Awaitable
from inspect import isawaitable
from typing import Any, Final

from jobrunner.client.queries import POLL
from jobrunner.client.transaction import query
from jobrunner.status import JobStatus, read_status

FIRST_PAUSE_SECONDS: Final = 0.01
LONGEST_PAUSE_SECONDS: Final = 0.5
PAUSE_GROWTH: Final = 1.5


class Pauses:
    """The growing pauses between polls, until the time is over."""

    def __init__(self, seconds: float) -> None:
        self._deadline = time.monotonic() + seconds
        self._pause = FIRST_PAUSE_SECONDS

    def next(self) -> float | None:
        """Return the seconds until the next poll, or None if the last one was late enough."""
        remaining = self._deadline - time.monotonic()
        self._pause = min(self._pause * PAUSE_GROWTH, LONGEST_PAUSE_SECONDS)
        return min(self._pause, remaining) if remaining > 0 else None


class _Wait:
    def __init__(self, transaction: Any, job_id: str, seconds: float) -> None:
        self._transaction = transaction
        self._job_id = job_id
        self._pauses = Pauses(seconds)
        self._snapshot_at: str | None = None
        self.found: JobStatus | None = None

    def poll(self) -> Any:
        """Read the job, and return the seconds until the next poll, or None. The driver may make that an awaitable."""
        return query(self._transaction, POLL, self._job_id, self._read)

    def _read(self, rows: list[str]) -> float | None:
        row = json.loads(rows[0])
        self.found = read_status([row["job"]] if row["job"] else [])
        if self.found is None or self.found.finished:
            return None
        if row["is_uncommitted"]:
            raise RuntimeError(
                f"job {self._job_id} cannot run until this transaction, which enqueued or changed it, has committed: "
                "commit before you wait"
            )
        # In autocommit mode, each poll has a new snapshot at any isolation level.
        if row["snapshot_at"] and row["snapshot_at"] == self._snapshot_at:
            raise RuntimeError(
                f"a repeatable read or serializable transaction would never see job {self._job_id} end: "
                "wait in autocommit mode, or at read committed"
            )
        self._snapshot_at = row["snapshot_at"]
        return self._pauses.next()


def wait_for_end(transaction: Any, job_id: str, seconds: float) -> Any:
    """Return a job's status when it has ended or the time is over. With an asynchronous driver it is an awaitable."""
    wait = _Wait(transaction, job_id, seconds)
    pause = wait.poll()
    if isawaitable(pause):
        return _wait_async(wait, pause)
    while pause is not None:
        time.sleep(pause)
        pause = wait.poll()
    return wait.found


async def _wait_async(wait: _Wait, first_poll: Awaitable[float | None]) -> JobStatus | None:
    pause = await first_poll
    while pause is not None:
        await asyncio.sleep(pause)
        pause = await wait.poll()
    return wait.found
