"""Lists and ends cool-downs."""

from collections.abc import Sequence
from typing import Any
from uuid import UUID

from jobrunner.db.call import Call, function_call, value


def list_cool_downs(
    names: Sequence[str] | None = None,
    *,
    tenant_id: UUID | None = None,
    lock_key: str | None = None,
    search: str = "",
    limit: int | None = None,
) -> Call[list[Any]]:
    """Return the cool-downs in force, or those of some kinds or shared limits. The widest come first.

    `tenant_id` and `lock_key` leave out those of other tenants and keys. `search` keeps only those whose lock key
    contains this text, with an exact match first.
    """
    sql = """select limit_name, job_kinds, per_tenant, tenant_id, tenant_name, started_at, ends_at, reason, job_id,
               date_part('epoch', ends_at - clock_timestamp()) as seconds_left, lock_key, count(*) over () as total
             from mdm.v_job_cool_down
             where (%(names)s::text[] is null or job_kinds || limit_name && %(names)s)
               and (%(tenant_id)s::uuid is null or tenant_id = %(tenant_id)s or not per_tenant)
               and coalesce(lock_key = %(lock_key)s, true)
               and (%(search)s = '' or strpos(lock_key, %(search)s) > 0)
             order by per_tenant, lock_key <> %(search)s nulls first, ends_at desc, limit_name
             limit %(limit)s"""
    params = {
        "names": None if names is None else list(names),
        "tenant_id": tenant_id,
        "lock_key": lock_key,
        "search": search,
        "limit": limit,
    }
    return Call(sql, list, params, named=True)


def end_cool_down(
    name: str, *, tenant_id: UUID | None, per_tenant: bool | None = None, actor_principal_id: UUID | None = None
) -> Call[int]:
    """End all cool-downs of a kind or shared limit, or one, and return how many. MJ003 unknown name."""
    scope = {"tenant_id": tenant_id, "per_tenant": per_tenant}
    return function_call("end_cool_down", value, name=name, **scope, actor_principal_id=actor_principal_id)


def end_lock_key_cool_down(
    name: str, lock_key: str, *, tenant_id: UUID | None, actor_principal_id: UUID | None = None
) -> Call[int]:
    """End a lock key's cool-downs for one tenant, or for all, and return how many. The nil UUID means no tenant."""
    scope = {"lock_key": lock_key, "tenant_id": tenant_id}
    return function_call("end_lock_key_cool_down", value, name=name, **scope, actor_principal_id=actor_principal_id)
