"""The dashboard's queries about tenants. A tenant is a row with `tenant_id` and `tenant_name`."""

from collections.abc import Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

from jobrunner.db.call import Call


def with_id(tenant_id: UUID) -> Call[list[Any]]:
    """Return a tenant, or no row."""
    sql = "select tenant_id, tenant_name from mdm.v_job_tenant where tenant_id = %(tenant_id)s"
    return Call(sql, list, {"tenant_id": tenant_id}, named=True)


def with_name_like(text: str, limit: int) -> Call[list[Any]]:
    """Return the tenants whose name contains a text in any case, best match first, with their `total`."""
    sql = """select tenant_id, tenant_name, count(*) over () as total
             from mdm.v_job_tenant
             cross join lateral (select strpos(lower(tenant_name), lower(%(text)s))) m (place)
             where place > 0
             order by tenant_name <> %(text)s, place > 1, length(tenant_name), tenant_name, tenant_id
             limit %(limit)s"""
    return Call(sql, list, {"text": text, "limit": limit}, named=True)


def of_jobs(job_ids: Sequence[int]) -> Call[list[Any]]:
    """Return the tenants of some jobs, the one with most jobs first. Jobs without a tenant give a row of None."""
    sql = """select tenant_id, t.tenant_name
             from mdm.v_job j
             left join mdm.v_job_tenant t using (tenant_id)
             where j.job_id = any (%(job_ids)s::bigint[])
             group by 1, 2
             order by count(*) desc, 2, 1"""
    return Call(sql, list, {"job_ids": list(job_ids)}, named=True)


def of_endpoint(endpoint_id: UUID) -> Call[list[Any]]:
    """Return the tenant of a webhook endpoint, or no row."""
    sql = "select tenant_id, tenant_name from mdm.list_webhook_endpoints() where endpoint_id = %(endpoint_id)s"
    return Call(sql, list, {"endpoint_id": endpoint_id}, named=True)


def limits(tenant_id: UUID) -> Call[list[Any]]:
    """Return the kinds and shared limits that can hold back a tenant's jobs, those with its own values first."""
    sql = """select n.name, n.is_shared, n.job_kinds, n.state, n.max_running_per_tenant, n.max_rate_per_tenant,
               n.max_running as total_running, n.max_rate as total_rate, n.max_rate_per_lock_key,
               o.max_running, o.rps, o.burst,
               num_nonnulls(o.tenant_id, n.max_running_per_tenant, n.max_rate_per_tenant) > 0 as is_per_tenant
             from (
               select job_kind as name, false as is_shared, array[job_kind] as job_kinds,
                 case when paused_until > now() then 'paused' when enabled then 'open' else 'disabled' end as state,
                 max_running, max_rate, max_running_per_tenant, max_rate_per_tenant, max_rate_per_lock_key
               from mdm.v_job_kind
               union all
               select name, true, job_kinds, 'open',
                 max_running, max_rate, max_running_per_tenant, max_rate_per_tenant, max_rate_per_lock_key
               from mdm.v_job_shared_limit) n
             left join mdm.tenant_limits() o on o.job_kind = n.name and o.tenant_id = %(tenant_id)s
             where num_nonnulls(o.tenant_id, n.max_running_per_tenant, n.max_rate_per_tenant, n.max_running, n.max_rate,
               n.max_rate_per_lock_key, nullif(n.state, 'open')) > 0
             order by o.tenant_id is null, n.name"""
    return Call(sql, list, {"tenant_id": tenant_id}, named=True)


def last_pause(schedule: str, tenant_id: UUID | None, since: datetime) -> Call[list[Any]]:
    """Return who last paused a schedule and when, or no row. The audit log is indexed by time only."""
    sql = """select occurred_at, session_role, detail ->> 'on_behalf_of' as person
             from mdm.v_job_audit
             where occurred_at > %(since)s and object_type = 'job_schedule' and object_id = %(schedule)s
               and (tenant_id = %(tenant_id)s or (tenant_id is null and %(tenant_id)s::uuid is null))
               and detail -> 'paused' = 'true'
             order by occurred_at desc
             limit 1"""
    return Call(sql, list, {"schedule": schedule, "tenant_id": tenant_id, "since": since}, named=True)
