-- What the folders above waits/ need of it: whether a job waits, and a way to say that an awaited job has ended.

-- Returns whether a job has an open wait, or is the callback of an open batch.
-- The row of aa_job_wait decides, because available_at cannot: see _may_be_waiting.
create or replace function mdm._is_waiting(p_job_id bigint)
returns boolean
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
begin
  return exists (select from mdm.aa_job_wait w where w.job_id = p_job_id and w.state = 'open');
end
$$;

-- Returns whether a job is a workflow, which means that it has opened a wait at some time.
-- A workflow is pending most of the time, but its work has already begun.
create or replace function mdm._is_workflow(p_job_id bigint)
returns boolean
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
begin
  return exists (select from mdm.aa_job_wait w where w.job_id = p_job_id and w.wait_no > 0);
end
$$;

-- Returns whether a job has ever opened a wait, or is a successor, which continues the workflow of an earlier job.
create or replace function mdm._has_waited_or_continued(p_job_id bigint)
returns boolean
language sql
stable
parallel safe
as $$
  select mdm._is_workflow(p_job_id) or mdm._first_job(p_job_id) <> p_job_id;
$$;

-- Returns whether a job is dead only because it has stopped for a repair.
-- A dead job that needs repair has not failed for good: a replay continues it once its code or input is corrected. So
-- its parents go on waiting, and cancelling treats it as unfinished. Its worker saves the step with the failure.
create or replace function mdm._needs_repair(p_job_id bigint)
returns boolean
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
begin
  return coalesce((
    select (select j.status = 'dlq' from mdm.aa_job j where j.id = s.job_id)
    from mdm.aa_job_step s
    where s.job_id = p_job_id and s.name = 'jobrunner.needs_repair'), false);
end
$$;

-- Returns whether a job is pending, running or stopped for a repair, and so is expected to go on. Inlined.
create or replace function mdm._is_unfinished(p_job mdm.aa_job)
returns boolean
language sql
stable
parallel safe
as $$
  select p_job.completed_at is null or (p_job.status::text = 'dlq' and mdm._needs_repair(p_job.id));
$$;

-- Adds events that make resolve_waits check the jobs that wait for p_job_ids, which have just ended.
-- Every way to end or delete a job calls this function. It only inserts, so the members of a fan-out never wait for
-- each other, and nothing is decided before their ends have committed. If the call was left out, maintenance finds the
-- wait.
create or replace function mdm._note_ends(p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  insert into mdm.aa_job_wait_event (tenant_id, waiter_id)
  select i.tenant_id, i.job_id
  from unnest(p_job_ids) e (id)
  cross join lateral (select a.tenant_id, a.job_id from mdm.aa_job_wait_item a where a.child_id = e.id offset 0) i
  group by i.tenant_id, i.job_id;
  if found then
    perform mdm._notify_schedules();
  end if;
end
$$;

-- Returns a job's row if a new wait can join the job, because it has an idempotency key or is a successor. Otherwise
-- returns no row.
-- An idempotency key leads to its job, and from there to the job's successors. So a wait can join those jobs at any
-- time. Inlined.
create or replace function mdm._joinable_job(p_job_id bigint)
returns setof mdm.aa_job
language sql
stable
parallel safe
as $$
  select j.*
  from (select a.* from mdm.aa_job a where a.id = p_job_id offset 0) j
  where j.idempotency_key is not null
    or (select true from mdm.aa_job_continuation c where c.job_id = j.id);
$$;

-- Adds an event for each of these jobs that a wait can join (see _joinable_job). The event makes resolve_waits check
-- the waits for that job in a second, or once the job stops running.
-- A wait that joins an existing job may commit unseen by the transaction that ends the job. The event names the job, so
-- its waiters are looked up later, and the event repeats for as long as the job is running.
--
-- For a running job, the wait adds the event, so that a completion does no extra work. A pending job is not watched, so
-- the calls that end a pending job add the event too.
create or replace function mdm._watch_shared(p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  insert into mdm.aa_job_wait_event (due_at, tenant_id, child_id)
  select clock_timestamp() + interval '1 second', j.tenant_id, j.id
  from unnest(p_job_ids) g (id)
  cross join lateral mdm._joinable_job(g.id) j;
end
$$;

-- Returns whether a job is done without having done its work.
-- A done job has an error only if a newer job with its idempotency key has superseded it. Inlined.
create or replace function mdm._is_superseded(p_job mdm.aa_job)
returns boolean
language sql
immutable
parallel safe
as $$
  select p_job.status::text = 'done' and p_job.idempotency_key is not null and p_job.last_error is not null;
$$;

-- Returns the job that now does the work of p_job_id: its last successor, or else the job itself. If a newer job with
-- the same idempotency key has superseded p_job_id, starts from the newer job instead. Returns no row for a job that no
-- new wait can join (see _joinable_job).
-- Inlined.
create or replace function mdm._latest_job_for(p_job_id bigint)
returns table (id bigint, is_superseded boolean)
language sql
stable
parallel safe
as $$
  select
    mdm._latest_job(case
      when mdm._is_superseded(j) then (
        select n.o_id
        from mdm._newest_of_key(j.tenant_id, j.job_kind, j.idempotency_key) n
        where n.o_key_no > j.key_no)
      else j.id
    end),
    mdm._is_superseded(j)
  from mdm._joinable_job(p_job_id) j
  offset 0;
$$;

-- Returns whether following the handover of a job leads back to that job.
-- Two jobs can hand over to each other at the same moment, so a cycle cannot be refused when it is written. A job
-- without a handover need not be the end: a successor may have been superseded.
create or replace function mdm._is_handover_cyclic(p_job_id bigint)
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  return exists (
    with recursive reached (id, is_start) as (
      values (p_job_id, true)
      union
      select l.id, false
      from reached r
      left join lateral (select a.target_id from mdm.aa_job_handover a where a.job_id = r.id offset 0) h on true
      cross join lateral mdm._latest_job_for(coalesce(h.target_id, r.id)) l)
    select from reached r where r.id = p_job_id and not r.is_start);
end
$$;

-- Returns the outcome that _save_handover_outcomes has saved for a deleted job that was the target of a handover.
-- For a job that still exists, the result is NULLs or no row. Inlined.
create or replace function mdm._outcome_of_deleted_target(p_job_id bigint)
returns table (outcome jsonb, ended_at timestamptz)
language sql
stable
parallel safe
as $$
  select h.outcome, h.ended_at from mdm.aa_job_handover h where h.target_id = p_job_id limit 1;
$$;

-- Returns what an item of this wait keeps of _outcome_of_deleted_target. A batch keeps only that the job was done.
-- Inlined.
create or replace function mdm._target_outcome_for_wait(p_job_id bigint, p_wait_no int)
returns table (outcome jsonb, ended_at timestamptz)
language sql
stable
parallel safe
as $$
  select case p_wait_no when 0 then '{"status": "done"}' else s.outcome end, s.ended_at
  from mdm._outcome_of_deleted_target(p_job_id) s
  where p_wait_no > 0 or s.outcome ->> 'status' in ('done', 'no_result');
$$;

-- Returns the job that takes the place of a child in the waits for that child, or no row if there is none.
-- This is the only place that decides which job a wait follows. If the child has continued, that is the latest job of
-- its workflow. If the child is superseded, the newer job does the work, so a workflow waits for that job and its
-- successors instead. A batch counts a superseded member as done. If the latest job has handed over to an existing job
-- (waits/_handovers.sql), the wait follows that job, to which this rule then applies again. Inlined.
create or replace function mdm._job_to_follow(p_child_id bigint)
returns table (id bigint, is_for_batches boolean)
language sql
stable
parallel safe
as $$
  select f.id, f.is_for_batches
  from (
    select not l.is_superseded as is_for_batches,
      coalesce((
        select case
          -- Every cycle has a step back to a lower ID. Checking the other steps too would read a long chain at each.
          when h.target_id > h.job_id then h.target_id
          when not mdm._is_handover_cyclic(h.job_id) then h.target_id
        end
        from mdm.aa_job_handover h
        where h.job_id = l.id), l.id) as id
    from mdm._latest_job_for(p_child_id) l
    offset 0) f
  where f.id <> p_child_id;
$$;

-- Points the waits for these children at the jobs that _job_to_follow names. Returns the number of children whose waits
-- it has changed.
-- Claims call this function, so it skips locked items. It may also race with the successor's own continue_job. Neither
-- does harm, because the function is called again before a wait closes, and before a child is deleted. A wait that is
-- about to close passes its job as p_waiter_id, and none of that job's items is then skipped.
create or replace function mdm._follow_successors(p_child_ids bigint[], p_waiter_id bigint)
returns int
language plpgsql
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_old record;
  v_next_id bigint;
  v_count int := 0;
begin
  for v_old in
    select c.id, f.id as successor_id, f.is_for_batches
    from unnest(p_child_ids) c (id)
    cross join lateral mdm._job_to_follow(c.id) f
  loop
    -- Go to the end of a chain of handovers, because _close_waits would recurse for each step.
    loop
      select f.id
      into v_next_id
      from mdm._job_to_follow(v_old.successor_id) f
      where f.is_for_batches or not v_old.is_for_batches;
      exit when not found;
      v_old.successor_id := v_next_id;
    end loop;
    update mdm.aa_job_wait_item i
    set child_id = v_old.successor_id,
      (outcome, ended_at) = (select s.* from mdm._target_outcome_for_wait(v_old.successor_id, i.wait_no) s)
    where i.child_id = v_old.id
      and ((i.wait_no > 0 or v_old.is_for_batches) and (i.job_id = p_waiter_id or i.ctid = any (array(
        select l.ctid
        from mdm.aa_job_wait_item l
        where l.child_id = v_old.id
        for no key update skip locked)))) is true;
    if found then
      -- The old job has lost its link to the parents whose secrets may be in its keys. See _note_secret_keys.
      insert into mdm.aa_job_step (job_id, name, value)
      select v_old.id, 'jobrunner.secret key ' || gen_random_uuid()::text, n.name
      from jsonb_array_elements('["idempotency_key", "lock_key"]') n (name)
      where (select true from mdm.aa_job j where j.id = v_old.id) and (
        select true
        from mdm.aa_job_wait_item i
        where i.child_id = v_old.successor_id
          and (select j.job_kind from mdm.aa_job j where j.id = i.job_id)
            = any (array(select k.job_kind from mdm.aa_job_kind k where k.redact <> '{}'))
        limit 1);
      perform mdm._note_ends(array[v_old.successor_id]);
      perform mdm._watch_shared(array[v_old.successor_id]);
      v_count := v_count + 1;
    end if;
  end loop;
  return v_count;
end
$$;
