-- Concurrency limits are stored with the kind or shared limit, and rates with the tenant.
create or replace function mdm.tenant_limits()
returns table (tenant_id uuid, tenant_name text, job_kind text, max_running int, rps double precision, burst int)
language sql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  select mdm.require_visible_rows('{aa_tenant}');
  with named (job_kind, tenant_max_running, burst_per_tenant) as (
    select k.job_kind, k.tenant_max_running, k.burst_per_tenant from mdm.aa_job_kind k
    union all
    select s.name, s.tenant_max_running, s.burst_per_tenant from mdm.aa_job_shared_limit s)
  select t.id, t.name::text, l.job_kind, max(l.max_running), max(l.rps), max(l.burst)
  from (
    select m.key::uuid as tenant_id, k.job_kind, m.value::int as max_running, null::float8 as rps, null::int as burst
    from named k
    cross join lateral jsonb_each_text(k.tenant_max_running) m
    union all
    select o.id, r.key, null, round((r.value ->> 'rps')::numeric, 9)::float8,
      mdm._own_burst(r.value, k.burst_per_tenant)
    from mdm.aa_tenant o
    cross join lateral jsonb_each(
      case when jsonb_typeof(o.metadata -> 'rate_limit') = 'object' then o.metadata -> 'rate_limit' else '{}' end) r
    join named k on k.job_kind = r.key
    where mdm._rate_problem(r.value) is null) l
  join mdm.aa_tenant t on t.id = l.tenant_id
  where coalesce(t.id = any ((select mdm.bound_tenants())::uuid[]), true)
  group by t.id, t.name, l.job_kind
  order by t.name, t.id, l.job_kind;
$$;

comment on function mdm.tenant_limits() is
  'Lists the limits and rates that tenants have of their own, as set_tenant_limit sets them. job_kind names a kind '
  'or a shared limit, and NULL means that its setting applies. A tenant-bound login sees only its tenants.';
