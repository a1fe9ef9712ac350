"""Reads the status of a job. It waits for the end by polling, which works with every driver and behind a pooler."""

import json
import time
from collections.abc import Awaitable
from dataclasses import replace
from inspect import isawaitable
from typing import Any, Final, LiteralString
from uuid import UUID
lazy import asyncio

from jobrunner.api.status import JobStatus, JobWait, TenantFilter, read_status
from jobrunner.client.queries import (
    JOB_STATE,
    OF_JOB,
    OF_LATEST_JOB,
    RESULT_ERROR,
    SUCCESSOR,
    WAIT,
    WHETHER_IT_CAN_END,
    WHETHER_RESULT_IS_PENDING,
)
from jobrunner.client.transaction import query
from jobrunner.model.settings import checked_tenant_id
from jobrunner.payload.decoding import load

FIRST_PAUSE_SECONDS: Final = 0.01
LONGEST_PAUSE_SECONDS: Final = 0.5
PAUSE_GROWTH: Final = 1.5
WAITING_YEAR: Final = 9999  # a job with an open wait is due then
# The fields of JobStatus that mdm.get_job does not return.
FIELD_QUERIES: Final = frozendict(continued_as=SUCCESSOR, result_error=RESULT_ERROR, waiting=WAIT)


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

    def __init__(self, transaction: Any, job_id: str, seconds: float, *, follow: bool, tenant_id: TenantFilter) -> None:
        self._transaction = transaction
        self._job_id = job_id
        self._pauses = Pauses(seconds) if seconds else None
        self._follow = follow
        self._tenant_id = tenant_id if tenant_id in (None, ...) else UUID(checked_tenant_id(tenant_id))
        self._snapshot_at: str | None = None
        self._checks: LiteralString = WHETHER_IT_CAN_END if seconds else ""
        self.found: JobStatus | None = None
        self.missing: list[str] = []  # the fields of `found` that need a query of their own

    def poll(self) -> Any:
        sql = JOB_STATE + self._checks + (OF_LATEST_JOB if self._follow else OF_JOB)
        return query(self._transaction, sql, self._job_id, self._read)

    def add(self, field: str) -> Any:
        """Read one of the `missing` fields."""
        job = self.found
        assert job is not None

        def read(rows: list[Any]) -> None:
            if rows[0] is not None:
                value = load(JobWait, json.loads(rows[0])) if field == "waiting" else rows[0]
                self.found = replace(job, **{field: value})

        return query(self._transaction, FIELD_QUERIES[field], str(job.job_id), read)

    def _read(self, rows: list[str]) -> float | None:
        row = json.loads(rows[0])
        job = read_status(row["job"])
        self.found = job if job and self._tenant_id in (..., job.tenant_id) else None
        self.missing = []
        if self.found is None:
            return None
        if self.found.status == "done" and row["may_follow"] and not self._follow:
            self.missing.append("continued_as")
        if self.found.status == "done" and self.found.result is None and row["may_read_result_error"]:
            self.missing.append("result_error")
        if self.found.status == "pending" and self.found.available_at.year == WAITING_YEAR and row["may_read_wait"]:
            self.missing.append("waiting")
        if self._pauses is None:
            return None
        may_get_result = self.found.status == "done" and self.found.result is None and row["may_read_pending"]
        if may_get_result and "is_result_pending" not in row:
            self._checks += WHETHER_RESULT_IS_PENDING
            return 0.0
        if self.found.finished and not row.get("is_result_pending"):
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


def job_status(transaction: Any, job_id: str, seconds: float, *, follow: bool, tenant_id: TenantFilter) -> Any:
    """Return a job's status when it has ended or the time is over. With an asynchronous driver it is an awaitable."""
    reader = _Reader(transaction, job_id, seconds, follow=follow, tenant_id=tenant_id)
    pause = reader.poll()
    if isawaitable(pause):
        return _job_status_async(reader, pause)
    while pause is not None:
        time.sleep(pause)
        pause = reader.poll()
    for field in reader.missing:
        reader.add(field)
    return reader.found


async def _job_status_async(reader: _Reader, first_poll: Awaitable[float | None]) -> JobStatus | None:
    pause = await first_poll
    while pause is not None:
        await asyncio.sleep(pause)
        pause = await reader.poll()
    for field in reader.missing:
        await reader.add(field)
    return reader.found
