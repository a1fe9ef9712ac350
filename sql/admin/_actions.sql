-- Locking, replaying and cancelling jobs for an administrator.

-- Locks a job for an administrator's action, which p_act and p_hint describe in the error for a wrong status.
create or replace function mdm._lock_for_admin(p_job_id bigint, p_states mdm.job_status[], p_act text, p_hint text)
returns mdm.aa_job
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_job mdm.aa_job;
begin
  perform mdm.require_isolation();
  select j.*
  into v_job
  from mdm.aa_job j
  where j.id = p_job_id
  for update;
  if not found then
    perform mdm._raise('MJ002', format('no job %s', coalesce(p_job_id::text, 'NULL')),
      'It never existed, was discarded, or was purged after its retention.',
      'Search the audit log for its id in object_id.');
  end if;
  if v_job.status = 'done' and mdm._latest_job(p_job_id) <> p_job_id then
    perform mdm._raise('MJ004', format('job %s is done and cannot be %s: it has continued as #%s', p_job_id, p_act,
      mdm._latest_job(p_job_id)), null, format('Use job %s instead.', mdm._latest_job(p_job_id)));
  elsif v_job.status <> all (p_states) then
    perform mdm._raise('MJ004', format('job %s is %s and cannot be %s', p_job_id, v_job.status, p_act),
      null, p_hint);
  end if;
  return v_job;
end
$$;

comment on function mdm._lock_for_admin(bigint, mdm.job_status[], text, text) is
  'Locks and returns a job. Raises MJ002 if it does not exist, and MJ004 unless its status is in p_states. Private.';

-- The job may continue while this waits for its lock. A job stands for its successor only once it is done.
create or replace function mdm._lock_latest_job(p_job_id bigint)
returns bigint
language plpgsql
as $$
declare
  v_job_id bigint := p_job_id;
  v_status mdm.job_status;  -- NULL if the job is deleted, or hidden from this login
  v_latest_id bigint;
begin
  perform mdm.require_isolation();
  loop
    select j.status into v_status from mdm.aa_job j where j.id = v_job_id for update;
    v_latest_id := mdm._latest_job(v_job_id);
    exit when v_status <> 'done' or v_latest_id is not distinct from v_job_id;
    v_job_id := v_latest_id;
  end loop;
  return case when v_status is null then p_job_id else v_job_id end;
end
$$;

comment on function mdm._lock_latest_job(bigint) is
  'Locks the latest job of a workflow, and returns its ID, or p_job_id if that job is gone. Private.';

-- Locks up to p_limit dead jobs for replay_jobs and discard_jobs, in id order. Locked rows are skipped, so that two
-- administrators do not wait for each other.
create or replace function mdm._lock_dead(p_filter jsonb, p_limit int)
returns setof mdm.aa_job
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_filter jsonb := mdm._parse_bulk_filter(p_filter,
    array['job_kind', 'tenant', 'tenant_id', 'completed_after', 'completed_before', 'last_error', 'similar_error']);
begin
  perform mdm._check_limit(p_limit);

  return query
    select j.*
    from mdm.aa_job j
    where j.id = any (array(select f.id from mdm.find_jobs('dlq') f (id)))
      and j.status = 'dlq'
      and mdm._matches_filter(j, v_filter)
    order by j.id
    limit p_limit
    for update skip locked;
end
$$;

comment on function mdm._lock_dead(jsonb, int) is
  'Locks the dead jobs that match a filter, skipping locked ones. Raises MJ005 for an invalid filter and MJ006 for an '
  'empty one. Private.';

-- Makes a locked dead or cancelled job pending again. The caller has checked that no newer job has the same key.
create or replace function mdm._replay_locked(p_job mdm.aa_job, p_reason text, p_actor_principal_id uuid)
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
begin
  -- A call that replays many jobs may have replayed this one already, with its parent.
  if (select j.completed_at is null from mdm.aa_job j where j.id = p_job.id) then
    return;
  end if;
  update mdm.aa_job j
  set status = 'pending',
    attempts = 0,
    available_at = case when mdm._is_waiting(j.id) then j.available_at else clock_timestamp() end,
    due_at = null,
    lease_no = null,
    claimed_by = null,
    claimed_at = null,
    heartbeat_at = null,
    claimed_together = null,
    completed_at = null
  where j.id = p_job.id;
  -- The job is pending by now, which ends the recursion if it is part of a cycle.
  perform mdm._repeat_last_wait(p_job.id, p_reason, p_actor_principal_id);
  perform mdm._restart_expiry(p_job.id);
  if p_job.lock_key is not null then  -- a callback that waits for its batch again no longer blocks a strict key
    perform mdm._request_wake_ups(array[p_job.id]);
  end if;
  delete from mdm.aa_job_refusal r where r.job_id = p_job.id;
  delete from mdm.aa_job_refused_reaction r where r.job_id = p_job.id;
  -- A handler that must not run twice keeps this record to tell a recovery from a first run. A replay is a first run.
  delete from mdm.aa_job_step s where s.job_id = p_job.id and s.name in ('jobrunner.run', 'jobrunner.needs_repair');
  perform mdm.write_audit('job_replay', p_actor_principal_id, p_job.tenant_id, 'job', p_job.id::text,
    jsonb_build_object(
      'job_kind', p_job.job_kind, 'status', p_job.status, 'last_error', p_job.last_error, 'reason', p_reason));
end
$$;

comment on function mdm._replay_locked(mdm.aa_job, text, uuid) is
  'Makes a locked job pending again with its attempts reset, and audits job_replay. Private.';

-- Cancels a locked job. Its status becomes failed.
create or replace function mdm._stop_locked(p_job mdm.aa_job, p_reason text, p_actor_principal_id uuid)
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  c_max_notify_bytes constant int := 7999;
begin
  -- A call that cancels many jobs may have cancelled this one already, with its parent.
  if (select j.status = 'failed' from mdm.aa_job j where j.id = p_job.id) then
    return;
  end if;
  if p_job.status = 'running' then
    perform mdm._add_holds(p_job.claimed_by, array[p_job.id]);
  end if;
  update mdm.aa_job j
  set status = 'failed',
    completed_at = clock_timestamp(),
    available_at = coalesce(j.due_at, j.available_at),
    due_at = null,
    last_error = coalesce(mdm.cut_bytes('stopped: ' || p_reason, mdm._max_error_bytes()), j.last_error)
  where j.id = p_job.id;
  if p_job.lock_key is not null or p_job.limited_by is not null then
    perform mdm._request_wake_ups(array[p_job.id]);
  end if;
  perform mdm.write_audit('job_stop', p_actor_principal_id, p_job.tenant_id, 'job', p_job.id::text,
    jsonb_build_object(
      'job_kind', p_job.job_kind, 'status', p_job.status, 'last_error', p_job.last_error, 'reason', p_reason));
  if p_job.status = 'running' then
    -- Lets the runner cancel the handler now, instead of at its next heartbeat.
    perform mdm._notify(mdm.cut_bytes('stop ' || p_job.claimed_by, c_max_notify_bytes));
  end if;
  perform mdm._note_activity(array[p_job.id]);
  perform mdm._note_ends(array[p_job.id]);
  perform mdm._watch_shared(array[p_job.id]);
  if mdm._is_workflow(p_job.id) then
    perform mdm._cancel_children(p_job.id, p_actor_principal_id);
  end if;
  perform mdm._react_to_cancel(p_job, p_actor_principal_id);
end
$$;

comment on function mdm._stop_locked(mdm.aa_job, text, uuid) is
  'Cancels a locked job and its descendants, audits job_stop and notifies its runner. Private.';
