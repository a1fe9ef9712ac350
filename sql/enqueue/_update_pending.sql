-- Gives a pending job a new payload, priority and, before its first attempt, time (D6). NULL keeps what the row has. A row that turns
-- out to be claimed is neither written nor left locked: the lock waited for the claim's, and would now let the worker's finish wait for
-- the producer. Rolling back the subtransaction lets go of it. The row is reached by id alone: with status in the condition the planner
-- would walk the claim index and its dead entries. A job that waits for its lock key or a limit is let go: the next claim sees where it stands now.
create or replace function mdm._update_pending(
  p_job_id bigint,
  p_payload jsonb,
  p_priority int,
  p_available_at timestamptz,
  p_max_attempts int,
  p_context jsonb,
  p_lock_key text,
  p_actor_principal_id uuid)
returns boolean
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_job record;
begin
  select j.status, j.tenant_id, j.job_kind, j.idempotency_key, j.key_no, j.lock_key, j.due_at
  into v_job
  from mdm.aa_job j
  where j.id = p_job_id
  for no key update;
  if not found
    or v_job.status <> 'pending'
    -- it ran meanwhile, another producer made the next generation, and it was put back: what is written here would never run
    or (mdm._newest_of_key(v_job.tenant_id, v_job.job_kind, v_job.idempotency_key)).o_key_no > v_job.key_no
  then
    raise exception using errcode = 'MJ000', message = 'not pending any more, or not the newest';
  end if;

  if p_lock_key <> v_job.lock_key then
    -- it may have been its turn with the old one
    perform mdm._wake_waiting(array[p_job_id], false, array[p_job_id]);
  end if;
  update mdm.aa_job j
  set payload = coalesce(p_payload, j.payload),
    priority = coalesce(p_priority, j.priority),
    -- the closing job of a batch sleeps until that has ended
    available_at = coalesce(
      case when j.attempts = 0 and j.available_at <> '9999-12-30 00:00:00+00' then p_available_at end, j.due_at, j.available_at),
    due_at = null,
    -- a pending job has an attempt before it, whatever the new limit
    max_attempts = greatest(p_max_attempts, least(j.attempts, 2147483646) + 1, case when p_max_attempts is null then j.max_attempts end),
    context = coalesce(p_context, j.context),
    lock_key = coalesce(p_lock_key, j.lock_key)
  where j.id = p_job_id;
  if v_job.lock_key is not null or v_job.due_at is not null then
    -- others may go first now
    perform mdm._wake_waiting(array[p_job_id], false);
  end if;
  insert into mdm.aa_audit_log (occurred_at, action, actor_principal_id, session_role, tenant_id, object_type, object_id, payload)
  select clock_timestamp(), 'job_enqueued', mdm._actor(p_actor_principal_id), session_user, v_job.tenant_id, 'job', p_job_id::text,
    jsonb_build_object('job_kind', v_job.job_kind, 'idempotency_key', v_job.idempotency_key, 'updated', true)
  from mdm.aa_job_kind k
  where k.job_kind = v_job.job_kind
    and k.audit_level = 'full';
  return true;
exception
  when sqlstate 'MJ000' then
    return false;
end
$$;

comment on function mdm._update_pending(bigint, jsonb, int, timestamptz, int, jsonb, text, uuid) is
  'Updates a job if it is still pending and the newest with its key. Otherwise returns false and leaves nothing '
  'locked. Private.';
