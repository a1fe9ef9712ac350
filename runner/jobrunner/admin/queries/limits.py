"""Reads and changes the limits of kinds, shared limits and tenants, from the text that an operator types."""

import re
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from psycopg.types.json import Jsonb

from jobrunner.db.call import Call, function_call, nothing
from jobrunner.errors import UsageError
from jobrunner.model.settings import RATE_OF_BURST
from jobrunner.util.durations import parse_rate

LIMITS: Final = (
    "max_running",
    "max_rate",
    "burst",
    "max_running_per_tenant",
    "max_rate_per_tenant",
    "burst_per_tenant",
    "max_rate_per_lock_key",
    "burst_per_lock_key",
)
KIND_LIMITS: Final = (*LIMITS, "max_running_per_lock_key", "shared_limit")
TENANT_LIMITS: Final = ("max_running", "max_rate", "burst")
NO_LIMIT: Final = ("", "none")


def limits_of(name: str) -> Call[Any]:
    """Return the KIND_LIMITS of a kind or shared limit, with `is_shared` and `job_kinds`, or None if there is none."""
    sql = """select job_kind as name, false as is_shared, array[job_kind] as job_kinds, shared_limit,
               nullif(max_running_per_lock_key, 1) as max_running_per_lock_key,
               max_running, max_rate, kind_burst as burst, max_running_per_tenant, max_rate_per_tenant,
               burst_per_tenant, max_rate_per_lock_key, burst_per_lock_key
             from mdm.v_job_kind
             where job_kind = %(name)s
             union all
             select name, true, job_kinds, null, null,
               max_running, max_rate, burst, max_running_per_tenant, max_rate_per_tenant, burst_per_tenant,
               max_rate_per_lock_key, burst_per_lock_key
             from mdm.v_job_shared_limit
             where name = %(name)s"""
    return Call(sql, lambda rows: rows[0] if rows else None, {"name": name}, named=True)


def shared_limits() -> Call[list[Any]]:
    """Return the shared limits, with their LIMITS and `job_kinds`."""
    sql = """select name, job_kinds,
               max_running, max_rate, burst, max_running_per_tenant, max_rate_per_tenant, burst_per_tenant,
               max_rate_per_lock_key, burst_per_lock_key
             from mdm.v_job_shared_limit"""
    return Call(sql, list, named=True)


def tenant_limits(job_kind: str) -> Call[list[Any]]:
    """Return the tenants that have limits of their own for a kind or shared limit."""
    sql = """select tenant_id, tenant_name, max_running, rps, burst
             from mdm.tenant_limits()
             where job_kind = %(job_kind)s"""
    return Call(sql, list, {"job_kind": job_kind}, named=True)


def set_limits(
    name: str, stored: Any, texts: Mapping[str, str], actor_principal_id: UUID | None = None, *, is_shared: bool = False
) -> Call[None]:
    """Change some limits of a kind or shared limit; an empty text removes one. Raises UsageError.

    `stored` is the result of `limits_of`. With `is_shared`, a missing shared limit is created.
    """
    settings = {
        key: _text(text) if "rate" in key or key == "shared_limit" else _count(key, text) for key, text in texts.items()
    }
    for burst, rate in RATE_OF_BURST.items():
        if settings.get(burst) is not None and settings.get(rate, getattr(stored, rate, None)) is None:
            raise UsageError(f"{burst} has no effect without {rate}: set both, or remove both")
    if settings.get("max_running_per_lock_key", 1) is None:
        settings["max_running_per_lock_key"] = 1
    arguments = {"settings": Jsonb(settings), "actor_principal_id": actor_principal_id}
    if not is_shared and not stored.is_shared:
        return function_call("set_job_kind", nothing, job_kind=name, **arguments)
    if "shared_limit" in settings:
        raise UsageError(f"{name} is a shared limit, and only a kind can join one: name the kind instead")
    if "max_running_per_lock_key" in settings:
        raise UsageError(f"{name} is a shared limit, and max_running_per_lock_key belongs to a kind: name the kind")
    return function_call("set_shared_limit", nothing, name=name, **arguments)


def drop_shared_limit(name: str, actor_principal_id: UUID | None = None) -> Call[None]:
    """Delete a shared limit. MJ003 unknown name, MJ004 it has members."""
    return function_call("drop_shared_limit", nothing, name=name, actor_principal_id=actor_principal_id)


def set_tenant_limits(
    tenant_id: UUID, job_kind: str, texts: Mapping[str, str], actor_principal_id: UUID | None = None
) -> Call[None]:
    """Change some of TENANT_LIMITS; an empty text restores the common setting. Raises UsageError."""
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


def _text(text: str) -> str | None:
    return None if text.strip().lower() in NO_LIMIT else text.strip()


def _per_second(text: str) -> float | None:
    if _text(text) is None:
        return None
    try:
        return parse_rate(text)
    except ValueError as error:
        raise UsageError(str(error)) from None
