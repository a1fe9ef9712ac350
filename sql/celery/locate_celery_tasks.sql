-- No index leads from a task's ID to its job, so the search is bounded. Without tenants it reads only running jobs.
create or replace function mdm.locate_celery_tasks(p_task_ids text[])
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
  c_max_pending constant int := 10000;
  v_bound uuid[] := array_replace(mdm.bound_tenants(), mdm._tenant_or_nil(null), null);
  v_pending int := 0;
begin
  perform mdm.require_visible_rows('{aa_tenant}');
  if cardinality(v_bound) is distinct from 1 and exists (select from mdm.aa_tenant) then
    v_pending := c_max_pending;
  end if;
  return jsonb_build_object('login_tenants', v_bound, 'tasks', (
    select coalesce(jsonb_agg(jsonb_build_object(
      'id', t.payload ->> 'id', 'tenant_id', t.tenant_id, 'is_running', t.status = 'running')), '[]')
    from (
      select j.payload, j.tenant_id, j.status
      from mdm._celery_kinds() k
      cross join lateral mdm._claimed_jobs(k.job_kind) j
      union all
      (select j.payload, j.tenant_id, j.status
      from mdm._celery_kinds() k
      cross join lateral (
        select u.payload, u.tenant_id, u.status from mdm._unparked_jobs(k.job_kind, mdm._times_since('-infinity')) u
        union all
        select p.payload, p.tenant_id, p.status from mdm._parked_jobs(k.job_kind) p) j
      limit v_pending)) t
    where t.payload ->> 'id' = any (p_task_ids)));
end
$$;

comment on function mdm.locate_celery_tasks(text[]) is
  'Looks for Celery tasks among the running jobs and up to 10,000 pending ones. Returns tasks, a list with id, '
  'tenant_id and is_running, and login_tenants, which is null for an unbound login.';
