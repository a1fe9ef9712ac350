"""Reads and changes the concurrency limits and rates of kinds and tenants, from the text that an operator types."""

from __future__ import annotations

import re
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from psycopg.types.json import Jsonb

from jobrunner.db.call import Call, function_call, nothing
from jobrunner.durations import parse_duration
from jobrunner.errors import UsageError

KIND_LIMITS: Final = ("max_running", "max_rate", "max_running_per_tenant", "max_rate_per_tenant")
TENANT_LIMITS: Final = ("max_running", "max_rate", "burst")
NO_LIMIT: Final = ("", "none")
# A point before exactly three digits that end in 0 may separate thousands.
RATE: Final = re.compile(
    r"(?![1-9][0-9]{0,2}\.[0-9]{2}0(?![0-9]))([0-9]{1,9}(?:\.[0-9]{1,9})?) *(?:/ *([0-9.]*) *([a-z]+))?"
)


def kind_limits(job_kind: str) -> Call[list[Any]]:
    """Return a kind's KIND_LIMITS, or no row if it does not exist."""
    sql = """select max_running, max_rate, max_running_per_tenant, max_rate_per_tenant
             from mdm.v_job_kind
             where job_kind = %(job_kind)s"""
    return Call(sql, list, {"job_kind": job_kind}, named=True)


def tenant_limits(job_kind: str) -> Call[list[Any]]:
    """Return the tenants that have limits of their own for a kind."""
    sql = """select tenant_id, tenant_name, max_running, rps, burst
             from mdm.tenant_limits()
             where job_kind = %(job_kind)s"""
    return Call(sql, list, {"job_kind": job_kind}, named=True)


def set_kind_limits(job_kind: str, texts: Mapping[str, str], actor_principal_id: UUID | None = None) -> Call[None]:
    """Change some of an existing kind's KIND_LIMITS; an empty text removes one. Raises UsageError."""
    settings = {name: _rate_text(text) if "rate" in name else _count(name, text) for name, text in texts.items()}
    return function_call(
        "set_job_kind", nothing, job_kind=job_kind, settings=Jsonb(settings), actor_principal_id=actor_principal_id
    )


def set_tenant_limits(
    tenant_id: UUID, job_kind: str, texts: Mapping[str, str], actor_principal_id: UUID | None = None
) -> Call[None]:
    """Change some of TENANT_LIMITS; an empty text restores the kind's setting. Raises UsageError."""
    settings: dict[str, float | None] = {name: _count(name, texts[name]) for name in texts.keys() - {"max_rate"}}
    if "max_rate" in texts:
        settings["rps"] = _per_second(texts["max_rate"])
    if settings.get("burst") is None:  # alone, it would create a rate
        settings.pop("burst", None)
    if not settings:
        raise UsageError("a burst cannot be removed by itself: give a number, or remove the rate")
    return function_call(
        "set_tenant_limit",
        nothing,
        tenant_id=tenant_id,
        job_kind=job_kind,
        settings=Jsonb(settings),
        actor_principal_id=actor_principal_id,
    )


def format_rate(per_second: float | None) -> str | None:
    """Write a tenant's rate in the smallest unit that gives a whole number, such as 10/m."""
    if per_second is None:
        return None
    for unit, seconds in (("s", 1), ("m", 60), ("h", 3600), ("d", 86400)):
        jobs = round(per_second * seconds)
        if round(jobs / seconds, 9) == per_second:  # as the database rounds
            return f"{jobs}/{unit}"
    return f"{Decimal(str(per_second)):f}/s"


def _count(name: str, text: str) -> int | None:
    if text.strip().lower() in NO_LIMIT:
        return None
    if not re.fullmatch("[0-9]{1,9}", text.strip()):
        raise UsageError(f"{name} must be a whole number, or none, got {text!r}")
    return int(text)


def _rate_text(text: str) -> str | None:
    return None if text.strip().lower() in NO_LIMIT else text


def _per_second(text: str) -> float | None:
    if _rate_text(text) is None:
        return None
    rate = RATE.fullmatch(text.strip().lower())
    try:
        if rate and (rate[3] or not float(rate[1])):
            return float(rate[1]) / parse_duration(f"{rate[2] or 1}{rate[3] or 's'}").total_seconds()
    except (ValueError, ZeroDivisionError):
        pass
    raise UsageError(f"{text!r} is not a rate: use a number without separators and a unit, such as 14/s or 100/min")
