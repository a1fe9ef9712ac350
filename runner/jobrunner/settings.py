"""Kind settings, job options and schedules, converted from Python to the form that the database takes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any, Final, Literal, TypedDict
from uuid import UUID

from jobrunner.durations import parse_duration, parse_time

COLUMNS: Final = {"key": "idempotency_key", "at": "available_at", "timeout": "handler_timeout"}
DURATIONS: Final = frozenset(
    ("base_delay", "max_delay", "timeout", "stale_ttl", "retention_done", "retention_dlq", "retention_failed")
)


class Settings(TypedDict, total=False):
    """The settings of a job kind. A duration is a timedelta or text such as "1h30m".

    Attributes:
        description: What the kind does, for operators.
        max_attempts: Attempts before a job is dead-lettered. Default: 10.
        base_delay: Delay before the first retry; it doubles with each attempt. Default: 30 seconds.
        max_delay: Longest delay between attempts. Default: 24 hours.
        jitter: Largest random addition to a delay, as a fraction from 0 to 1. Default: 0.1.
        priority: Lower runs first. Default: 100.
        timeout: Time limit for one attempt. Default: none.
        stale_ttl: Time without a heartbeat before a job is recovered, at least 15 seconds. Default: 15 minutes.
        retention_done: How long done jobs are kept; None is forever. Default: 7 days.
        retention_dlq: How long dead jobs are kept. Default: forever.
        retention_failed: How long cancelled jobs are kept. Default: forever.
        audit_level: "exceptions" omits the audit rows for enqueue and success. Default: "full".
        tenant_required: Whether every job needs a tenant. Default: False.
        redact: Payload keys to hide in views, the dashboard and audit snapshots, at any depth. Default: none.
        fair: Whether jobs of equal priority are scheduled round-robin across tenants. Default: False.
        max_running: Concurrency limit across all runners. Default: none.
        max_running_per_tenant: Concurrency limit for each tenant. Default: none.

    Example:
        @jobs.handler(max_attempts=5, base_delay="10s", timeout="5m")
        def ship_order(order_id: int): ...
    """

    description: str
    max_attempts: int
    base_delay: str | timedelta
    max_delay: str | timedelta
    jitter: float
    priority: int
    timeout: str | timedelta | None  # handler_timeout
    stale_ttl: str | timedelta
    retention_done: str | timedelta | None
    retention_dlq: str | timedelta | None
    retention_failed: str | timedelta | None
    audit_level: Literal["full", "exceptions"]
    tenant_required: bool
    redact: Sequence[str]
    fair: bool
    max_running: int | None
    max_running_per_tenant: int | None


class Options(TypedDict, total=False):
    """The options of one job.

    Attributes:
        key: Idempotency key of up to 255 bytes, unique per tenant and kind until the job is deleted.
        lock_key: A tenant's jobs with the same lock key run one at a time, across all kinds.
        on_conflict: What happens if `key` exists. "ignore" (default) returns that job. "update" changes it while it
            is pending, and otherwise enqueues a new one.
        at: Earliest start: a datetime with a time zone, a timedelta, or text such as "in 2h". Default: now.
        priority: Lower runs first. Default: the kind's.
        max_attempts: Attempts before the job is dead-lettered. Default: the kind's.
        tenant_id: The job's tenant. Default: none.
        context: Metadata of up to 64 KiB, which the handler gets as `job.context`.

    Example:
        ship_order.options(key="order-7", at="5m").enqueue(session, order_id=7)
    """

    key: str  # idempotency_key
    lock_key: str
    on_conflict: Literal["ignore", "update"]
    at: datetime | timedelta | str  # available_at
    priority: int
    max_attempts: int
    tenant_id: UUID | str
    context: Mapping[str, Any]


def columns(given: Mapping[str, Any], known: type[Settings] | type[Options]) -> dict[str, Any]:
    """Convert settings or options to the database's names and values. Raises TypeError or ValueError."""
    if unknown := given.keys() - known.__annotations__.keys():
        raise TypeError(f"{min(unknown)} is unknown: use {', '.join(known.__annotations__)}")
    return {COLUMNS.get(name, name): _convert(name, value) for name, value in given.items()}


def schedule(
    when: str | timedelta, timezone: str = "UTC", missed: str = "once", overlap: bool = True
) -> dict[str, Any]:
    """Return a schedule's declaration. `when` is a cron expression or an interval; the database validates it."""
    if isinstance(when, timedelta):
        when = f"{when.total_seconds():f}".rstrip("0").rstrip(".") + "s"
    return {"cron": when, "timezone": timezone, "missed": missed, "overlap": overlap}


def _convert(name: str, value: Any) -> Any:
    if value is None:
        return None
    try:
        if name in DURATIONS:
            return f"{Decimal(str(parse_duration(value).total_seconds())):f} seconds"  # never with an exponent
        return parse_time(value) if name == "at" else value
    except ValueError as error:
        raise ValueError(f"{name}={error}") from None
