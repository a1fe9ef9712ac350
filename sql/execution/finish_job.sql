-- Ends a successful attempt: marks the job done, and audits that if its kind's audit_level is full. The worker proves
-- that it still owns the job with the lease number from its claim. The call is the last statement of the handler's
-- transaction, so that the handler's writes and the new status commit together, or not at all.
--
-- If the job ran under a lock key or limit (limited_by), the next job that waits for it is woken. If a workflow or
-- batch waits for the job, an event is left for resolve_waits.
--
-- The row is locked only if it is running under this lease, so a worker that has lost the job never waits. The status
-- is compared as text to keep the planner on the primary key, as in finish_jobs. The view _all_jobs bypasses the tenant
-- policy, which would double the cost, so the statement checks the login's tenants itself.
create or replace function mdm.finish_job(p_job_id bigint, p_lease_no bigint, p_actor_principal_id uuid default null)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_tenant_ids uuid[] := mdm.bound_tenants();
  v_done record;
begin
  with done as (
    update mdm._all_jobs j
    set status = 'done',
      completed_at = clock_timestamp(),
      last_error = null
    where j.id = p_job_id
      and j.lease_no = p_lease_no
      and j.status::text = 'running'
      and (v_tenant_ids is null or j.tenant_id = any (v_tenant_ids))
    returning j.id, j.tenant_id, j.job_kind, j.completed_at, j.limited_by),
  audit as (
    insert into mdm.aa_audit_log (
      occurred_at, action, actor_principal_id, session_role, tenant_id, object_type, object_id, payload)
    select d.completed_at, 'job_done', mdm._audited(mdm._actor(p_actor_principal_id)), session_user, d.tenant_id,
      'job', d.id::text, jsonb_build_object('job_kind', d.job_kind)
    from done d
    join mdm.aa_job_kind k on k.job_kind = d.job_kind
    where k.audit_level = 'full')
  select d.limited_by, (select true from mdm.aa_job_wait_item i where i.child_id = p_job_id limit 1) as is_awaited
  into v_done
  from done d;
  if not found then
    perform mdm._raise_lease_lost(p_job_id, p_lease_no);
  elsif v_done.limited_by is not null then
    perform mdm._wake_next(array[p_job_id]);
  end if;
  if v_done.is_awaited then
    perform mdm._note_ends(array[p_job_id]);
  end if;
end
$$;

comment on function mdm.finish_job(bigint, bigint, uuid) is
  'Marks a job done. Call it in the transaction of the handler''s writes: if the lease is lost, it raises MJ001 and '
  'those writes are rolled back.';
