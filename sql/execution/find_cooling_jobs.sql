-- For a worker that holds claimed jobs for a while before it starts them, such as to fill a bulk call.
create or replace function mdm.find_cooling_jobs(p_job_ids bigint[])
returns setof bigint
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_now constant timestamptz := clock_timestamp();
begin
  perform mdm.require_isolation();
  return query
    select j.id
    from mdm.aa_job j
    join mdm.aa_job_kind k on k.job_kind = j.job_kind
    where j.id = any (p_job_ids)
      and exists (
        select
        from unnest(array[k.shared_limit, case when k.has_cool_downs then k.job_kind end]) n (name)
        cross join (values (false, null), (true, j.tenant_id)) s (per_tenant, tenant_id)
        cross join lateral (
          select
          from mdm.aa_job_cool_down c
          where c.limit_name = n.name
            and c.per_tenant = s.per_tenant
            and mdm._tenant_or_nil(c.tenant_id) = mdm._tenant_or_nil(s.tenant_id)
            and c.ends_at > c_now
          limit 1) c);
end
$$;

comment on function mdm.find_cooling_jobs(bigint[]) is
  'Returns those of the jobs that a cool-down covers now. A worker that has held claimed jobs for a while should '
  'return these with release_unstarted_jobs instead of starting them.';
