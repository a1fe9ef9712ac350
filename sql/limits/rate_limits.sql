-- Returns the tenants' own rates that a runner has to enforce itself, because claims do not. The runner keeps a token
-- bucket in memory for each tenant and kind that has such a rate.
create or replace function mdm.rate_limits(p_kinds text[])
returns table (tenant_id uuid, job_kind text, rps double precision, burst int, problem text)
language sql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  select mdm.require_visible_rows('{aa_tenant}');
  select t.id, l.job_kind,
    -- Rounded, because a number too small for a double would raise an error, and no tenant's rate would be returned.
    case when c.problem is null then round((l.setting ->> 'rps')::numeric, 9)::double precision end,
    case when c.problem is null then mdm._own_burst(l.setting, k.burst_per_tenant) end,
    c.problem
  from mdm.aa_tenant t
  cross join lateral jsonb_each(
    case when jsonb_typeof(t.metadata -> 'rate_limit') = 'object' then t.metadata -> 'rate_limit' else '{}' end)
    as l (job_kind, setting)
  cross join lateral (select mdm._rate_problem(l.setting) as problem) c
  left join mdm.aa_job_kind k on k.job_kind = l.job_kind
  where l.job_kind = any (p_kinds)
    and coalesce(t.id = any ((select mdm.bound_tenants())::uuid[]), true)
    and (c.problem is not null or coalesce(k.max_rate_per_tenant, k.shared_limit, k.work_function) is null)
  order by t.id, l.job_kind;
$$;

comment on function mdm.rate_limits(text[]) is
  'Returns the rate limits stored as {"rps", "burst"} in aa_tenant.metadata.rate_limit.<job_kind>. rps is jobs per '
  'second (0 allows none), and burst is how many may start at once; it is optional. For an '
  'invalid setting both are NULL, and problem says why. Valid settings of a kind with max_rate_per_tenant, a shared '
  'limit or a work_function are left out, because the database enforces them. '
  'A login that is bound to tenants sees only theirs.';
