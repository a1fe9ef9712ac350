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
    """The settings of a kind: columns of mdm.aa_job_kind. A duration is a timedelta or text like "1h30m"."""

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
    """The options of a single job: parameters of mdm.enqueue_job."""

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
