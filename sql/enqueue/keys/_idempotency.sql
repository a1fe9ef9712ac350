-- Idempotency keys. The jobs that share a key are its generations, numbered by key_no. Only the newest may run.

-- Returns whether a job has ever waited or given way.
-- An update must not be merged into a job that resumes from where it stopped. A workflow would keep the outcomes that
-- it got for its old payload, and a job that has given way would not return to the rows that it has handled.
create or replace function mdm._is_half_done(p_job_id bigint)
returns boolean
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
begin
  return mdm._is_workflow(p_job_id)
    or exists (select from mdm.aa_job_step s where s.job_id = p_job_id and s.name = 'jobrunner.gave_way');
end
$$;

-- Returns whether a job that has given way may resume although its idempotency key has a newer job.
-- A job that is pending because it gave way goes on beside the newer job. Otherwise frequent requests would keep every
-- generation from reaching its end. But only the key's oldest unfinished generation does so, or half-done generations
-- would pile up. Nor does the job resume once the newest generation has overtaken it, by completing or by taking their
-- lock key, because the job would then overwrite newer work.
create or replace function mdm._resumes_beside_newer(p_job_id bigint, p_newest_id bigint)
returns boolean
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
declare
  v_job record;
begin
  select j.status, j.last_error, j.tenant_id, j.job_kind, j.idempotency_key, j.key_no, j.lock_key
  into v_job
  from mdm.aa_job j
  where j.id = p_job_id;
  if v_job.status <> 'pending' or v_job.last_error is distinct from 'released: ' || mdm._yield_reason() then
    return false;
  end if;
  if (select n.status = 'done' or (n.lock_key = v_job.lock_key and n.claimed_together is not null)
    from mdm.aa_job n
    where n.id = p_newest_id)
  then
    return false;
  end if;
  -- One branch with a tenant and one without, as in _newest_of_key. The last condition of each finds the unfinished
  -- jobs, in a form that keeps the planner to the index of keys.
  return not exists (
    select
    from mdm.aa_job o
    where o.tenant_id = v_job.tenant_id
      and o.job_kind = v_job.job_kind
      and o.idempotency_key = v_job.idempotency_key
      and o.key_no < v_job.key_no
      and (o.completed_at = o.completed_at) is not true
    union all
    select
    from mdm.aa_job o
    where v_job.tenant_id is null
      and o.tenant_id is null
      and o.job_kind = v_job.job_kind
      and o.idempotency_key = v_job.idempotency_key
      and o.key_no < v_job.key_no
      and (o.completed_at = o.completed_at) is not true);
end
$$;

-- Marks as done those of the given jobs whose idempotency key has a newer generation, and returns their IDs. The caller
-- has locked the jobs.
-- The newer job will do the work, with the newer payload. Each retired job gets an audit row, and "superseded by <id>"
-- as its last_error. A workflow is not retired: it goes on beside the newer job, as a running job does. So may a job
-- that has given way (_resumes_beside_newer). One query checks all the jobs, because claims call this function.
create or replace function mdm._retire_superseded(p_job_ids bigint[], p_actor_principal_id uuid)
returns setof bigint
language plpgsql
as $$
declare
  v_job record;
begin
  for v_job in
    -- Materialized, or the condition on the key could make the planner scan the whole index of keys.
    with given as materialized (
      select j.id, j.tenant_id, j.job_kind, j.idempotency_key, j.key_no, j.lock_key, j.limited_by
      from mdm.aa_job j
      where j.id = any (p_job_ids))
    select g.id, g.tenant_id, g.job_kind, g.lock_key, g.limited_by, n.id as newest_id
    from given g
    -- One branch with a tenant and one without, as in _newest_of_key.
    cross join lateral (
      (select o.id
      from mdm.aa_job o
      where o.tenant_id = g.tenant_id
        and o.job_kind = g.job_kind
        and o.idempotency_key = g.idempotency_key
        and o.key_no > g.key_no
      order by o.key_no desc
      limit 1)
      union all
      (select o.id
      from mdm.aa_job o
      where g.tenant_id is null
        and o.tenant_id is null
        and o.job_kind = g.job_kind
        and o.idempotency_key = g.idempotency_key
        and o.key_no > g.key_no
      order by o.tenant_id desc, o.key_no desc
      limit 1)) n
    where g.idempotency_key is not null
    order by g.id
  loop
    continue when mdm._is_workflow(v_job.id) or mdm._resumes_beside_newer(v_job.id, v_job.newest_id);
    update mdm.aa_job j
    set status = 'done',
      completed_at = clock_timestamp(),
      last_error = format('superseded by %s', v_job.newest_id)
    where j.id = v_job.id;
    perform mdm.write_audit('job_done', p_actor_principal_id, v_job.tenant_id, 'job', v_job.id::text,
      jsonb_build_object('job_kind', v_job.job_kind, 'superseded_by', v_job.newest_id));
    perform mdm._follow_successors(array[v_job.id], null);
    perform mdm._note_ends(array[v_job.id]);
    if v_job.lock_key is not null or v_job.limited_by is not null then
      perform mdm._request_wake_ups(array[v_job.id]);
    end if;
    return next v_job.id;
  end loop;
end
$$;

-- Updates a job if it is still pending and the newest with its idempotency key, and returns whether it did.
-- A job that is half done (_is_half_done) is not updated, and an expired job is cancelled instead. When the result is
-- false, nothing stays locked except such a cancelled job.
--
-- A NULL argument keeps the stored value, and available_at changes only before the first attempt. A parked job is
-- unparked, so that the next claim checks its lock key and limits again.
--
-- The lock may have waited for a claim. The job is then running, and keeping the lock would make its worker wait for
-- the producer's commit. Rolling back the subtransaction, with the internal error MJ999, releases it.
--
-- The row is read by id alone: a condition on status would let the planner scan the claim index and its dead entries.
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
  v_is_callback boolean;
begin
  select j.status, j.available_at, j.tenant_id, j.job_kind, j.idempotency_key, j.key_no, j.lock_key, j.limited_by,
    j.payload <> p_payload as has_new_payload,
    (select e.expires_at from mdm._expiries(array[p_job_id]) e) as expires_at
  into v_job
  from mdm.aa_job j
  where j.id = p_job_id
  for no key update;
  if not found
    or v_job.status <> 'pending'
    or mdm._is_half_done(p_job_id)
    -- It ran and was requeued meanwhile, and another producer added a generation. An update here would never run.
    or (mdm._newest_of_key(v_job.tenant_id, v_job.job_kind, v_job.idempotency_key)).o_key_no > v_job.key_no
  then
    raise exception using errcode = 'MJ999', message = 'not pending any more, or not the newest';
  end if;
  -- The update must not expire with a job that merely has not been cancelled yet.
  if v_job.expires_at <= clock_timestamp() then
    perform mdm._expire_locked(array[p_job_id], clock_timestamp());
    return false;
  end if;
  v_is_callback := mdm._may_be_waiting(v_job.available_at) and mdm._is_waiting(p_job_id);

  -- With a new time, priority or lock key, it may no longer be the job that others wait behind.
  if v_job.lock_key is not null or v_job.limited_by is not null then
    perform mdm._request_wake_ups(array[p_job_id]);
  end if;
  update mdm.aa_job j
  set payload = coalesce(p_payload, j.payload),
    priority = coalesce(p_priority, j.priority),
    available_at = coalesce(
      case when j.attempts = 0 and not v_is_callback then p_available_at end, j.due_at, j.available_at),
    due_at = null,
    -- The new time is the producer's, so _wake_postponed must not take it for a runner's.
    releases = case when p_available_at is not null and j.claimed_together is null then 0 else j.releases end,
    -- A pending job always has an attempt left, whatever the new limit.
    max_attempts = greatest(coalesce(p_max_attempts, j.max_attempts), mdm._increment(j.attempts)),
    context = coalesce(p_context, j.context),
    lock_key = coalesce(p_lock_key, j.lock_key)
  where j.id = p_job_id;
  -- The next attempt would skip the steps that were taken for the old arguments. A new start replaces the saved
  -- one.
  if v_job.has_new_payload or p_available_at is not null then
    delete from mdm.aa_job_step s
    where s.job_id = p_job_id
      and (v_job.has_new_payload and mdm._is_handler_step(s.name)
        or p_available_at is not null and s.name = 'jobrunner.start' and s.value <> '"ran"') is true;
  end if;
  if v_job.expires_at is not null and p_available_at is not null then
    perform mdm._restart_expiry(p_job_id);
  end if;
  insert into mdm.aa_audit_log (
    occurred_at, action, actor_principal_id, session_role, tenant_id, object_type, object_id, payload)
  select clock_timestamp(), 'job_enqueued', mdm._audited(mdm._actor(p_actor_principal_id)), session_user,
    v_job.tenant_id, 'job', p_job_id::text,
    mdm._with_person(
      jsonb_build_object('job_kind', v_job.job_kind, 'idempotency_key', v_job.idempotency_key, 'updated', true))
  from mdm.aa_job_kind k
  where k.job_kind = v_job.job_kind
    and k.audit_level = 'full';
  return true;
exception
  when sqlstate 'MJ999' then
    return false;
end
$$;

-- Returns the new start of a debounced job: p_available_at, but at most p_max_wait after the job's first enqueue.
-- Returns NULL if p_available_at is NULL.
create or replace function mdm._capped_start(p_job_id bigint, p_available_at timestamptz, p_max_wait interval)
returns timestamptz
language sql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
  select least(p_available_at, j.created_at + p_max_wait)
  from mdm.aa_job j
  where j.id = p_job_id
    and p_available_at is not null;
$$;

-- Waits for the lock on a job that was seen to have expired, and cancels the job if it still is expired.
-- If a claim or an update has got to the job first, nothing stays locked: rolling back the subtransaction releases the
-- lock, as in _update_pending.
create or replace function mdm._expire_if_overdue(p_job_id bigint)
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
begin
  perform from mdm.aa_job j where j.id = p_job_id for no key update;
  if mdm._expire_locked(array[p_job_id], clock_timestamp()) = '{}' then
    raise exception using errcode = 'MJ999', message = 'not expired any more';
  end if;
exception
  when sqlstate 'MJ999' then
    return;
end
$$;

-- Returns the ID of the unfinished job that carries on the work of job p_job_id, which may be that job itself. Returns
-- NULL if the work has ended, and then holds off a replay.
-- This decides on_conflict ignore_while_unfinished. A key's work also goes on if its newest job has continued in
-- another one, or has stopped for a repair. A job that has expired will never run, so it is cancelled here if nobody
-- has done that yet.
--
-- A dead or cancelled job is locked, because a replay would make it unfinished again. Either that replay commits first,
-- and the next round sees it, or it waits for the producer and is refused, because the key then has a newer job.
create or replace function mdm._lock_if_finished(p_job_id bigint, out o_unfinished_id bigint)
returns bigint
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_job record;
  v_locked_id bigint;
begin
  loop
    select j.id, j.status into v_job from mdm.aa_job j where j.id = (select mdm._latest_job(p_job_id));
    if v_job.status = 'pending' and (select e.expires_at from mdm._expiries(array[v_job.id]) e) <= clock_timestamp()
    then
      perform mdm._expire_if_overdue(v_job.id);
      continue;
    end if;
    if v_job.status in ('pending', 'running') or (v_job.status = 'dlq' and mdm._needs_repair(v_job.id)) then
      o_unfinished_id := v_job.id;
      return;
    end if;
    exit when v_job.id is null or v_job.status = 'done' or v_job.id = v_locked_id;
    perform from mdm.aa_job j where j.id = v_job.id for key share;
    v_locked_id := v_job.id;
  end loop;
end
$$;

-- Enqueues a validated job that has an idempotency key. Returns the job's ID, and the outcome: inserted, existing or
-- updated.
-- Finds the newest job with the key, and returns it, updates it or inserts the next generation. An inserted job gets
-- the ID p_new_id, unless that is NULL. After losing a race against another producer, a claim or a purge, the function
-- tries again with a new snapshot.
create or replace function mdm._enqueue_keyed(
  p_job_kind text,
  p_payload jsonb,
  p_tenant_id uuid,
  p_idempotency_key text,
  p_on_conflict text,
  p_priority int,
  p_available_at timestamptz,
  p_max_attempts int,
  p_context jsonb,
  p_lock_key text,
  p_actor_principal_id uuid,
  p_new_id bigint,
  p_new_at timestamptz,
  p_max_wait interval,
  out o_job_id bigint,
  out o_outcome text)
returns record
language plpgsql
as $$
declare
  v_newest record;
  v_updated boolean;
begin
  loop
    v_newest := mdm._newest_of_key(p_tenant_id, p_job_kind, p_idempotency_key);
    o_job_id := v_newest.o_id;
    if o_job_id is not null and p_on_conflict = 'ignore_while_unfinished' then
      o_job_id := mdm._lock_if_finished(o_job_id);
    elsif v_newest.o_status = 'failed' and p_on_conflict = 'ignore' then
      if mdm._leaves_key_to(o_job_id, p_payload, p_available_at) then
        -- As in _lock_if_finished, the lock holds off a replay. If one came first, the job keeps its key after all.
        perform from mdm.aa_job j where j.id = o_job_id for key share;
        o_job_id := case when not mdm._leaves_key_to(o_job_id, p_payload, p_available_at) then o_job_id end;
      end if;
    end if;
    if o_job_id is not null and p_on_conflict <> 'update' then
      o_outcome := 'existing';
      return;
    elsif p_on_conflict = 'update' and v_newest.o_status = 'pending' and not mdm._is_half_done(o_job_id) then
      v_updated := mdm._update_pending(o_job_id, p_payload, p_priority,
        case
          when p_max_wait is null then p_available_at
          else mdm._capped_start(o_job_id, p_available_at, p_max_wait)
        end,
        p_max_attempts, p_context, p_lock_key, p_actor_principal_id);
      if v_updated then
        o_outcome := 'updated';
        return;
      end if;
    else
      with job as (
        insert into mdm.aa_job (
          id, tenant_id, job_kind, priority, available_at, payload, context, max_attempts, lock_key, turn_of,
          idempotency_key, key_no)
        overriding system value
        select coalesce(p_new_id, nextval('mdm.aa_job_id_seq')), p_tenant_id, k.job_kind,
          coalesce(p_priority, k.priority),
          least(coalesce(p_available_at, p_new_at, clock_timestamp()), clock_timestamp() + p_max_wait),
          coalesce(p_payload, '{}'), p_context, coalesce(p_max_attempts, k.max_attempts), p_lock_key,
          mdm._turn_of(mdm._is_fair(k), p_tenant_id), p_idempotency_key, coalesce(v_newest.o_key_no + 1, 0)
        from mdm.aa_job_kind k
        where k.job_kind = p_job_kind
        on conflict (tenant_id, job_kind, idempotency_key, key_no) where idempotency_key is not null do nothing
        returning id),
      audit as (
        insert into mdm.aa_audit_log (
          occurred_at, action, actor_principal_id, session_role, tenant_id, object_type, object_id, payload)
        select clock_timestamp(), 'job_enqueued', mdm._audited(mdm._actor(p_actor_principal_id)), session_user,
          p_tenant_id, 'job', j.id::text,
          mdm._with_person(jsonb_build_object('job_kind', p_job_kind, 'idempotency_key', p_idempotency_key))
        from job j
        join mdm.aa_job_kind k on k.job_kind = p_job_kind
        where k.audit_level = 'full')
      select j.id, 'inserted'
      into o_job_id, o_outcome
      from job j;
      if found then
        -- The former job no longer blocks a strict lock key if it is dead, or is dying at this moment.
        if v_newest.o_status in ('pending', 'running', 'dlq') then
          perform mdm._request_wake_ups(array[v_newest.o_id])
          from mdm.aa_job_kind k
          where k.job_kind = p_job_kind
            and k.strict_order;
        end if;
        return;
      end if;
    end if;
  end loop;
end
$$;

-- Draws an ascending ID for each job of a list in which some job has an idempotency key. Returns NULL for other lists.
-- enqueue_jobs inserts the jobs with idempotency keys last, and sorted. The jobs of a lock key must follow the caller's
-- order all the same, so their ids are drawn beforehand, and they share one available_at.
create or replace function mdm._draw_job_ids(p_jobs mdm._job_request[])
returns bigint[]
language plpgsql
as $$
begin
  if (select count(r.idempotency_key) > 0 from unnest(p_jobs) r) then
    return array(select nextval('mdm.aa_job_id_seq') from generate_series(1, cardinality(p_jobs)));
  end if;
  return null;
end
$$;

-- Returns whether this transaction has enqueued this job for this tenant without any option, and left it pending.
-- Such a job runs after the commit, so a second one like it would add nothing.
create or replace function mdm._is_own_plain_job(p_job_id bigint, p_job_kind text, p_tenant_id uuid)
returns boolean
language plpgsql
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_xmin xid;
begin
  -- OFFSET 0 keeps the planner to the primary key.
  select j.xmin
  into v_xmin
  from (select a.xmin, a.* from mdm.aa_job a where a.id = p_job_id offset 0) j
  join mdm.aa_job_kind k on k.job_kind = p_job_kind
  where j.job_kind = p_job_kind
    and j.tenant_id is not distinct from p_tenant_id
    and j.status = 'pending'
    and j.created_at >= now()  -- so the row is not frozen
    and (j.available_at, j.priority, j.max_attempts, j.payload) = (j.created_at, k.priority, k.max_attempts, '{}')
    and num_nonnulls(j.idempotency_key, j.lock_key, j.context) = 0
    and k.expires_after is null  -- a long transaction's first job could expire before the commit
    and not exists (select from mdm.aa_job_expiry e where e.job_id = p_job_id);
  return mdm._is_own_write(v_xmin);
end
$$;
