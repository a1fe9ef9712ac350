"""Reads the status of a job. It waits for the end by polling, which works with every driver and behind a pooler."""

from __future__ import annotations

import json
import time
from collections.abc import Awaitable
from dataclasses import replace
from inspect import isawaitable
from typing import Any, Final

from jobrunner.client.queries import JOB_STATE, OF_JOB, OF_LATEST_JOB, SUCCESSOR, WHETHER_IT_CAN_END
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


class _Reader:
    """Each query returns the seconds until the next poll, or None. The driver may make that an awaitable."""

    def __init__(self, transaction: Any, job_id: str, seconds: float, *, follow: bool) -> None:
        self._transaction = transaction
        self._job_id = job_id
        self._pauses = Pauses(seconds) if seconds else None
        self._follow = follow
        self._snapshot_at: str | None = None
        self.found: JobStatus | None = None
        self.may_have_continued = False

    def poll(self) -> Any:
        sql = JOB_STATE + (WHETHER_IT_CAN_END if self._pauses else "") + (OF_LATEST_JOB if self._follow else OF_JOB)
        return query(self._transaction, sql, self._job_id, self._read)

    def add_successor(self) -> Any:
        return query(self._transaction, SUCCESSOR, self._job_id, self._read_successor)

    def _read_successor(self, rows: list[int | None]) -> None:
        if self.found is not None and rows[0] is not None:
            self.found = replace(self.found, continued_as=rows[0])

    def _read(self, rows: list[str]) -> float | None:
        row = json.loads(rows[0])
        self.found = read_status(row["job"])
        if self.found is None:
            return None
        self.may_have_continued = self.found.status == "done" and bool(row["may_follow"]) and not self._follow
        if self.found.finished or self._pauses is None:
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


def job_status(transaction: Any, job_id: str, seconds: float, *, follow: bool) -> Any:
    """Return a job's status when it has ended or the time is over. With an asynchronous driver it is an awaitable."""
    reader = _Reader(transaction, job_id, seconds, follow=follow)
    pause = reader.poll()
    if isawaitable(pause):
        return _job_status_async(reader, pause)
    while pause is not None:
        time.sleep(pause)
        pause = reader.poll()
    if reader.may_have_continued:
        reader.add_successor()
    return reader.found


async def _job_status_async(reader: _Reader, first_poll: Awaitable[float | None]) -> JobStatus | None:
    import asyncio  # slow to import, and most producers do not need it

    pause = await first_poll
    while pause is not None:
        await asyncio.sleep(pause)
        pause = await reader.poll()
    if reader.may_have_continued:
        await reader.add_successor()
    return reader.found
