-- Erasing a tenant, for purge_tenant and cancel_and_purge_tenant. Both lock the tenant's schedules first, and then its
-- jobs in the order of id.

-- Locks and returns the jobs of a tenant that follow p_after_id, in the order of id.
-- Every job meets the last condition. It lets the planner combine three partial indexes instead of reading the table.
create or replace function mdm._lock_tenant_jobs(p_tenant_id uuid, p_after_id bigint)
returns table (id bigint, status mdm.job_status)
language plpgsql
set plan_cache_mode = force_custom_plan
as $$
begin
  return query
    select j.id, j.status
    from mdm.aa_job j
    where j.tenant_id = p_tenant_id
      and j.id > p_after_id
      and (j.status = 'pending' or j.status = 'running' or j.completed_at is not null)
    order by j.id
    for update;
end
$$;

-- Locks all jobs of a tenant in the order of id, cancels the running ones, and counts them all.
-- A job that ends while this waits for its lock may leave a successor or children, so it goes on with the newer jobs
-- until there are none. Only a producer that never pauses uses up the rounds. Pending jobs need no more than their
-- lock: cancelling each before the purge would only keep the locks for longer.
create or replace function mdm._lock_and_stop_tenant(p_tenant_id uuid, p_reason text)
returns bigint
language plpgsql
as $$
declare
  c_max_rounds constant int := 100;
  v_last_id bigint := 0;
  v_locked bigint := 0;
  v_running bigint[];
begin
  for i in 1 .. c_max_rounds loop
    select max(l.id), v_locked + count(*), array_agg(l.id) filter (where l.status = 'running')
    into v_last_id, v_locked, v_running
    from mdm._lock_tenant_jobs(p_tenant_id, v_last_id) l;
    exit when v_last_id is null;
    perform mdm._stop_locked(v_running, p_reason, null);
  end loop;
  return v_locked;
end
$$;

-- Deletes a tenant's cool-downs. A cool-down for all tenants stays, without the reason that one of these jobs gave it.
-- A job that retention or a discard has deleted earlier may have been this tenant's too. It may also have been another
-- tenant's, so a bound login leaves its reason.
create or replace function mdm._erase_cool_downs(p_tenant_id uuid, p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  c_ids constant bigint[] := array(
    select c.id
    from mdm.aa_job_cool_down c
    where c.tenant_id = p_tenant_id
      or c.job_id = any (p_job_ids)
      or (not c.per_tenant
        and mdm.bound_tenants() is null
        and not exists (select from mdm.aa_job j where j.id = c.job_id offset 0))
    order by c.id
    for update);
begin
  delete from mdm.aa_job_cool_down c where c.tenant_id = p_tenant_id;
  update mdm.aa_job_cool_down c set reason = '' where c.id = any (c_ids);
end
$$;

-- Erases a tenant's data from the engine, and returns the counts. Raises MJ004 if one of its jobs is running.
-- The tenant's audit rows keep who did what and when, and lose what was copied from the job. No other function updates
-- audit rows, though retention deletes them.
create or replace function mdm._erase_tenant(p_tenant_id uuid, p_reason text, p_actor_principal_id uuid)
returns jsonb
language plpgsql
as $$
declare
  c_copied constant text[] := array['payload', 'last_error', 'idempotency_key', 'signal', 'lock_key'];
  c_object_types constant text[] := array['job', 'signal', 'job_kind', 'shared_limit'];
  c_chunk constant int := 1000;
  v_ids bigint[];
  v_running bigint;
  v_jobs bigint;
  v_schedules bigint;
  v_audit_rows bigint := 0;
  v_counts jsonb;
begin
  -- Schedules, then jobs, then the audit: each statement waits for sessions that would add to the next one.
  delete from mdm.aa_job_schedule s where s.tenant_id = p_tenant_id;
  get diagnostics v_schedules = row_count;

  select array_agg(l.id), count(*), count(*) filter (where l.status = 'running')
  into v_ids, v_jobs, v_running
  from mdm._lock_tenant_jobs(p_tenant_id, 0) l;
  if v_running > 0 then
    raise exception using errcode = 'MJ004', message = format('tenant %s has running jobs: %s', p_tenant_id, v_running),
      hint = format('Wait for them, or cancel them: jobrunner jobs cancel --tenant %s', p_tenant_id);
  end if;
  if v_jobs > 0 then  -- one of them may be the caller
    perform pg_try_advisory_xact_lock_shared(mdm._purge_lock_class(), 0);
  end if;
  for i in 1 .. v_jobs by c_chunk loop
    perform mdm._erase_jobs(v_ids[i : i + c_chunk - 1]);
  end loop;
  -- A parent without a tenant must not keep the copies that _erase_jobs has made for it.
  update mdm.aa_job_wait_item i set outcome = null where i.child_id = any (v_ids) and i.outcome is not null;
  delete from mdm.aa_job_value v where v.tenant_id = p_tenant_id;
  delete from mdm.aa_job_signal s where s.tenant_id = p_tenant_id;
  perform mdm._erase_cool_downs(p_tenant_id, v_ids);
  delete from mdm.aa_job_bucket b where b.tenant_id = p_tenant_id and mdm._key_of_bucket(b) is not null;

  perform mdm.require_visible_rows('{aa_audit_log}');
  if has_column_privilege('mdm.aa_audit_log', 'payload', 'update') then
    perform mdm.require_visible_rows(p_update => '{aa_audit_log}');
    update mdm.aa_audit_log a
    set payload = a.payload - c_copied
    where a.tenant_id = p_tenant_id and a.object_type = any (c_object_types) and a.payload ?| c_copied;
    get diagnostics v_audit_rows = row_count;
  elsif exists (
    select
    from mdm.aa_audit_log a
    where a.tenant_id = p_tenant_id and a.object_type = any (c_object_types) and a.payload ?| c_copied)
  then
    raise exception using errcode = 'MJ007',
      message = 'the audit log holds job data of this tenant, and may not be changed',
      hint = format('Ask its owner to run: grant update (payload) on mdm.aa_audit_log to %I;', current_user);
  end if;

  -- A survey that is running could write the floors of the tenant's lock keys again. Its lock comes last, because no
  -- floor rises while it is held.
  if not exists (select from mdm.aa_job_lock l where l.lock_no = 1024) then
    lock table mdm.aa_job_lock in share update exclusive mode;  -- waits for a survey that is creating the row
    perform mdm._try_create_lock_rows();
  end if;
  perform from mdm.aa_job_lock l where l.lock_no = 1024 for update;
  delete from mdm.aa_job_floor f where f.tenant_id = p_tenant_id;
  delete from mdm.aa_job_floor_note n
  where starts_with(n.line, mdm._key_limit(p_tenant_id, ''))
    or starts_with(n.line, mdm._tenant_limit(p_tenant_id, ''));
  delete from mdm.aa_job_wake_up r where r.tenant_id = p_tenant_id;
  delete from mdm.aa_job_sweep s where starts_with(s.resume_after, mdm._key_limit(p_tenant_id, ''));

  v_counts := jsonb_build_object('jobs', v_jobs, 'schedules', v_schedules, 'audit_rows', v_audit_rows);
  perform mdm.write_audit('job_discard', p_actor_principal_id, p_tenant_id, 'tenant', p_tenant_id::text,
    jsonb_build_object('reason', p_reason) || v_counts);
  return v_counts;
end
$$;

-- Cancels a tenant's running jobs, erases its data, and returns the counts.
-- A pass misses a job with a lower ID that commits late, and that job could leave successors. So the data is erased
-- only after a pass that has found nothing new, or after the last pass.
create or replace function mdm._stop_and_erase_tenant(p_tenant_id uuid, p_reason text, p_actor_principal_id uuid)
returns jsonb
language plpgsql
as $$
declare
  c_max_passes constant int := 10;
  v_locked bigint := 0;
  v_locked_before bigint;
begin
  perform from mdm.aa_job_schedule s where s.tenant_id = p_tenant_id for update;
  for i in 1 .. c_max_passes - 1 loop
    v_locked_before := v_locked;
    v_locked := mdm._lock_and_stop_tenant(p_tenant_id, p_reason);
    continue when v_locked > v_locked_before;
    begin
      return mdm._erase_tenant(p_tenant_id, p_reason, p_actor_principal_id);
    exception
      when sqlstate 'MJ004' then  -- another job was committed and claimed in between
        null;
    end;
  end loop;
  perform mdm._lock_and_stop_tenant(p_tenant_id, p_reason);
  return mdm._erase_tenant(p_tenant_id, p_reason, p_actor_principal_id);
end
$$;

-- Erases a tenant, after cancelling its running jobs if p_stops_jobs, and returns the counts.
-- A purge locks jobs in the order of id. But a transaction that holds one job can then wait for an older one, when it
-- enqueues with that job's idempotency key, as a workflow does for its children. No order rules that deadlock out, so
-- the purge releases its locks and starts again.
create or replace function mdm._purge_tenant(
  p_tenant_id uuid,
  p_reason text,
  p_actor_principal_id uuid,
  p_stops_jobs boolean)
returns jsonb
language plpgsql
as $$
declare
  c_most_deadlocks constant int := 3;
  v_deadlocks int := 0;
  v_counts jsonb;
begin
  if p_tenant_id is null or coalesce(btrim(p_reason), '') = '' then
    raise exception using errcode = 'MJ005', message = 'a tenant and a reason are required',
      hint = 'Pass both p_tenant_id and p_reason.';
  end if;
  perform mdm._refuse_other_tenant(p_tenant_id);

  while v_counts is null loop
    begin
      if p_stops_jobs then
        v_counts := mdm._stop_and_erase_tenant(p_tenant_id, p_reason, p_actor_principal_id);
      else
        v_counts := mdm._erase_tenant(p_tenant_id, p_reason, p_actor_principal_id);
      end if;
    exception
      when deadlock_detected then
        v_deadlocks := v_deadlocks + 1;
        if v_deadlocks > c_most_deadlocks then
          raise;
        end if;
        perform pg_sleep(0.1);  -- lets the other transaction take the lock that it waits for
    end;
  end loop;
  return v_counts;
end
$$;
