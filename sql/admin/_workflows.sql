-- What cancelling and replaying a job do to its waits and its children. Both call back into _actions.sql for the
-- children, and so go down level by level. They lock a parent before its children, and those in the order of id.

-- Returns the jobs that cancelling these would cancel too, or NULL.
create or replace function mdm._unfinished_descendants(p_job_ids bigint[])
returns bigint[]
language plpgsql
stable
parallel safe
as $$
declare
  v_ids bigint[];
begin
  with recursive descendant (id, is_unfinished) as (
    select p.id, false from unnest(p_job_ids) p (id)
    union
    select c.id, c.completed_at is null or (c.status = 'dlq' and mdm._needs_repair(c.id))
    from descendant d
    cross join lateral (
      select a.child_id from mdm.aa_job_wait_item a where a.job_id = d.id and a.wait_no > 0 offset 0) i
    cross join lateral (
      select j.id, j.idempotency_key, j.status, j.completed_at from mdm.aa_job j where j.id = i.child_id offset 0) c
    where c.idempotency_key is null
      and mdm._dropped_key(c.id) is null)
  select array_agg(d.id) into v_ids from descendant d where d.is_unfinished;
  return v_ids;
end
$$;

-- Locks the unfinished jobs that cancelling these locked jobs would cancel too.
-- finish_jobs and its like lock in the order of id. Going down one branch after the other would deadlock with them, so
-- all that _cancel_children will reach is locked first, in that order.
create or replace function mdm._lock_descendants(p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_ids constant bigint[] := mdm._unfinished_descendants(p_job_ids);
begin
  perform from mdm.aa_job j where j.id = any (c_ids) order by j.id for update;
end
$$;

-- Ends the open wait of a locked workflow, and cancels its unfinished descendants.
-- A child with an idempotency key may be shared, so it stays, even if its successor has had to drop that key. So do the
-- members of a batch.
create or replace function mdm._cancel_children(p_job_id bigint, p_actor_principal_id uuid)
returns void
language plpgsql
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_unfinished_ids bigint[];
  v_ended_ids bigint[];
begin
  perform mdm._lock_descendants(array[p_job_id]);
  perform mdm._drop_deadlines(array[w.job_id], array[w.deadline])
  from mdm.aa_job_wait w
  where w.job_id = p_job_id and w.state = 'open';
  update mdm.aa_job_wait w
  set state = 'reset'
  where w.job_id = p_job_id and w.wait_no > 0 and w.state = 'open';

  -- After a timeout, the children of an earlier wait may still run, and so may those of a child that has ended.
  select array_agg(c.id) filter (where c.is_unfinished),
    array_agg(c.id order by c.id) filter (where not c.is_unfinished)
  into v_unfinished_ids, v_ended_ids
  from (
    select j.id, mdm._is_unfinished(j) as is_unfinished
    from mdm.aa_job j
    where j.id = any (array(select i.child_id from mdm.aa_job_wait_item i where i.job_id = p_job_id and i.wait_no > 0))
      and (j.idempotency_key is null and (mdm._is_unfinished(j) or mdm._is_workflow(j.id))) is true
      and mdm._dropped_key(j.id) is null
    order by j.id
    for update) c;
  perform mdm._stop_locked(
    v_unfinished_ids, format('its parent, job %s, was cancelled', p_job_id), p_actor_principal_id);
  perform mdm._cancel_children(e.id, p_actor_principal_id) from unnest(v_ended_ids) e (id);
end
$$;

-- Returns whether a wait was interrupted, or has failed in a way that a replay can repair.
-- A child without a result is done, and so is never repeated.
create or replace function mdm._needs_repeat(p_wait mdm.aa_job_wait)
returns boolean
language sql
immutable
parallel safe
as $$
  select p_wait.state = 'reset'
    or p_wait.outcomes @? '$[*].status ? (@ != "done" && @ != "pending" && @ != "no_result")' is true;
$$;

-- Returns a newer job that has taken over the idempotency key of this job or of its workflow, or NULL.
-- A workflow answers to the keys of all its jobs, also after it has continued under another kind or key. Retention
-- keeps the jobs that show this: see _keeps_workflow_key.
create or replace function mdm._superseding_job(p_job mdm.aa_job)
returns bigint
language plpgsql
stable
parallel safe
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_first_id constant bigint := mdm._first_job(p_job.id);
  v_newest record := mdm._newest_of_key(p_job.tenant_id, p_job.job_kind, p_job.idempotency_key);
begin
  if v_newest.o_key_no > p_job.key_no then
    return v_newest.o_id;
  elsif c_first_id = p_job.id then
    return null;
  end if;
  return (
    select mdm._latest_job(n.o_id)
    from (
      select distinct j.job_kind, j.idempotency_key
      from mdm.aa_job j
      where j.id = any (c_first_id || array(
          select c.job_id from mdm.aa_job_continuation c where c.first_id = c_first_id))
      offset 0) k  -- inside, the condition on the key would let the planner read the whole index of keys
    cross join lateral mdm._newest_of_key(p_job.tenant_id, k.job_kind, k.idempotency_key) n
    where k.idempotency_key is not null
      and mdm._first_job(n.o_id) <> c_first_id
    limit 1);
end
$$;

-- Returns whether a newer job has superseded this one, or it could overlap another run of its schedule.
-- p_chosen_run_id is as in _overlapping_run.
create or replace function mdm._refuses_replay(p_job mdm.aa_job, p_chosen_run_id bigint)
returns boolean
language sql
stable
parallel safe
as $$
  select mdm._superseding_job(p_job) is not null or mdm._overlapping_run(p_job, p_chosen_run_id) is not null;
$$;

-- Returns whether a job is dead or cancelled, and no other job forbids its replay.
create or replace function mdm._is_replayable(p_job mdm.aa_job)
returns boolean
language sql
stable
parallel safe
as $$
  select p_job.status in ('dlq', 'failed') and not mdm._refuses_replay(p_job, null);
$$;

-- Returns these jobs, and those that replaying them would replay too.
create or replace function mdm._replayed_descendants(p_job_ids bigint[])
returns bigint[]
language plpgsql
stable
parallel safe
as $$
begin
  return array(
    with recursive replayed (id) as (
      select unnest(p_job_ids)
      union
      select i.child_id
      from replayed r
      cross join lateral mdm._unused_wait(r.id) w
      cross join lateral (
        select a.child_id from mdm.aa_job_wait_item a where a.job_id = w.job_id and a.wait_no = w.wait_no offset 0) i
      where w.wait_no > 0
        and mdm._needs_repeat(w)
        and (select mdm._is_replayable(j) from mdm.aa_job j where j.id = i.child_id))
    select r.id from replayed r);
end
$$;

-- Makes a locked job that is being replayed wait again for what has failed, and replays those children. A callback
-- counts its batch again.
-- Children that cannot be replayed lose their item, and open_waits enqueues them anew.
create or replace function mdm._repeat_last_wait(p_job_id bigint, p_reason text, p_actor_principal_id uuid)
returns void
language plpgsql
set plan_cache_mode = force_generic_plan
as $$
declare
  v_wait mdm.aa_job_wait := mdm._unused_wait(p_job_id);
  v_child mdm.aa_job;
  v_replayed bigint[] := array[]::bigint[];
  v_dropped record;
begin
  if v_wait.job_id is null then
    return;
  elsif v_wait.wait_no = 0 then
    perform mdm._open_batch_wait(p_job_id) where v_wait.state = 'closed';
    return;
  elsif not mdm._needs_repeat(v_wait) then
    perform mdm._correct_signals(v_wait);
    return;
  end if;
  update mdm.aa_job_wait w
  set (state, closed_at, outcomes) = ('reset', null, null)
  where w.job_id = p_job_id and w.wait_no = v_wait.wait_no;

  for v_child in
    select j.*
    from mdm.aa_job j
    where j.id = any (array(
        select i.child_id
        from mdm._item_states(p_job_id, v_wait.wait_no) i
        where i.status in ('dlq', 'failed') or (i.status = 'pending' and mdm._needs_repair(i.child_id))))
    order by j.id
    for update
  loop
    continue when not mdm._is_replayable(v_child);
    perform mdm._replay_locked(v_child, p_reason, p_actor_principal_id);
    v_replayed := v_replayed || v_child.id;
  end loop;
  perform mdm._run_cleanup_hooks(v_replayed);

  with dropped as (
    delete from mdm.aa_job_wait_item d
    where d.job_id = p_job_id
      and d.wait_no = v_wait.wait_no
      and d.place = any (array(
        select i.place
        from mdm._item_states(p_job_id, v_wait.wait_no) i
        where i.status not in ('pending', 'running', 'done', 'no_result')
          or (i.status = 'pending' and mdm._needs_repair(i.child_id))))
    returning d.job_id, d.child_id)
  select array_agg(d.job_id) as job_ids, array_agg(d.child_id) as child_ids into v_dropped from dropped d;
  perform mdm._note_secret_keys(v_dropped.job_ids, v_dropped.child_ids);
end
$$;
