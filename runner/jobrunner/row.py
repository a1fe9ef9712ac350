"""A claimed job as the runner holds it before a handler sees it."""

from __future__ import annotations

from typing import NamedTuple


class ClaimedRow(NamedTuple):
    """A claimed row as the driver gives it: no value in it can fail to load, whatever the producer wrote.

    Times are seconds since 1970-01-01 UTC (a timestamp of -infinity is -inf), payload and context are JSON texts.
    """

    id: int
    lease_no: int
    job_kind: str
    tenant_id: str | None
    priority: int
    available_epoch: float
    payload: str | None  # None: too large to come with the claim
    context: str | None
    attempts: int
    max_attempts: int
    idempotency_key: str | None
    key_no: int
    claimed_by: str
    claimed_epoch: float
    created_epoch: float
    releases: int
    recoveries: int
    run_alone: bool
    last_error: str | None
    limited: bool = False  # it holds a lock key, or counts towards a concurrency limit
