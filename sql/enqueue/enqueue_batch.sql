-- Enqueues many jobs, and one that starts when all of them have ended. That one is stored at once, so nothing can refuse it later.
create or replace function mdm.enqueue_batch(p_jobs jsonb, p_then jsonb, p_actor_principal_id uuid default null)
returns bigint
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_closing record;
  v_member_ids bigint[];
  v_problem text;
begin
  perform mdm._parse_jobs(jsonb_build_array(p_then), ' (p_then)');
  select e.job_id, e.outcome
  into v_closing
  from mdm.enqueue_jobs(jsonb_build_array(p_then || '{"available_at": "9999-12-30T00:00:00Z"}'), p_actor_principal_id) e;
  -- by its key: this batch has been enqueued before
  if v_closing.outcome = 'existing' then
    return v_closing.job_id;
  end if;
  v_member_ids := array(select distinct e.job_id from mdm.enqueue_jobs(p_jobs, p_actor_principal_id) e);
  v_problem := case
    when v_member_ids = '{}' then 'the batch has no jobs'
    when p_then ?| '{available_at,on_conflict}' then 'p_then has available_at or on_conflict'
    when v_closing.job_id = any (v_member_ids) then 'p_then has the idempotency key of a member'
    -- whoever closes the batch has to see all of it
    when (p_then ->> 'tenant_id')::uuid <> any (
      select coalesce((e.job ->> 'tenant_id')::uuid, '00000000-0000-0000-0000-000000000000') from jsonb_array_elements(p_jobs) e (job))
    then 'all members must have the tenant of p_then'
  end;
  if v_problem is not null then
    perform mdm._raise('MJ005', v_problem, 'p_then is the callback, which runs when all of p_jobs have finished.',
      'Pass at least one job, and a separate callback that has their tenant or no tenant.');
  end if;
  insert into mdm.aa_job_batch (job_id, member_ids, waits_for)
  values (v_closing.job_id, v_member_ids, (select max(m.id) from unnest(v_member_ids) m (id)));
  perform mdm._notify('schedules');
  return v_closing.job_id;
end
$$;

comment on function mdm.enqueue_batch(jsonb, jsonb, uuid) is
  'Enqueues a JSON array of jobs and a callback, p_then, that runs when all are done, dead or cancelled. Returns the '
  'callback''s ID. Each job is an object as in mdm.enqueue_jobs. The callback''s payload gains {"batch": {"done": 97, '
  '"dlq": 2, "failed": 1, "deleted": 0}}. If a member''s idempotency key exists, the existing job joins the batch; if '
  'the callback''s exists, nothing is enqueued. Errors: MJ003 unknown or disabled kind, MJ005 bad argument or empty '
  'batch, MJ007 a tenant that the login is not bound to.';
