-- A tenant's own limit overrides the kind's limit per tenant. For a job that still waits for a limit that was removed, the limit is
-- unbounded rather than absent, so that the job is woken.
create or replace function mdm._tenant_max_running(p_kind mdm.aa_job_kind, p_tenant_id uuid, p_limited_by text)
returns int
language sql
immutable
parallel safe
as $$
  select coalesce(
    (p_kind.tenant_max_running ->> p_tenant_id::text)::int,
    p_kind.max_running_per_tenant,
    case when p_limited_by like 'tenant %' then 2147483647 end);
$$;

comment on function mdm._tenant_max_running(mdm.aa_job_kind, uuid, text) is
  'How many jobs of this kind a tenant may run at once; NULL = no limit. Private.';
