-- Reads the schedules that set_app_schedule has created.
create or replace function mdm.get_app_schedules(p_tenant_id uuid default null, p_name text default null)
returns setof jsonb
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_custom_plan  -- with known arguments, the ORs reduce to conditions that the index serves
set jit = off
as $$
begin
  perform mdm.require_isolation();
  return query
    select mdm._describe_schedule(s)
    from mdm.aa_job_schedule s
    where (s.tenant_id = p_tenant_id or (p_tenant_id is null and s.tenant_id is null))
      and (s.name = p_name or p_name is null)
      and s.from_app
    order by s.name;
end
$$;

comment on function mdm.get_app_schedules(uuid, text) is
  'Returns the schedules that mdm.set_app_schedule has created for a tenant, sorted by name, or only the one named '
  'p_name. Each has name, tenant_id, job_kind, payload (redacted), lock_key, cron, timezone, missed, overlap, paused, '
  'next_at, last_at, last_job_id and problem. If p_tenant_id is NULL, it returns those without a tenant.';
