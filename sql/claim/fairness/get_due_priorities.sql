-- Shows a worker the most urgent priority that has a due job in each of its kinds, so that it can choose which kinds to
-- ask for in its next claim. Takes no locks.
create or replace function mdm.get_due_priorities(p_kinds text[], p_tenant_ids uuid[] default null)
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_tenant_ids uuid[];
  v_lanes mdm._claim_lane[];
begin
  v_tenant_ids := mdm.bound_tenants();
  if p_tenant_ids is not null or v_tenant_ids is not null then
    v_tenant_ids := mdm._served_tenants(p_tenant_ids, v_tenant_ids);
  end if;
  v_lanes := mdm._due_lanes(p_kinds, v_tenant_ids, clock_timestamp());
  return (
    select coalesce(jsonb_object_agg(k.job_kind, k.priority), '{}')
    from (select l.job_kind, min(l.priority) as priority from unnest(v_lanes) l group by l.job_kind) k);
end
$$;

comment on function mdm.get_due_priorities(text[], uuid[]) is
  'Returns {kind: the lowest priority number among its due jobs}, for those of p_kinds that have a due job and are not '
  'paused. p_tenant_ids: as for claim_job. It checks no limit, rate or lock key, so a claim may still get nothing. A '
  'runner uses it to let Celery''s queues take turns.';
