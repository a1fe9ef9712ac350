-- Beginning waits: their rows, children and events. All but the first need the lock on the job that waits.

-- Locks the jobs that are about to wait. p_waits is the argument of open_waits. Raises MJ001 unless each job is running
-- under its lease.
-- The jobs are locked in id order, as in the other calls that end runs. The status is compared as text to keep the
-- planner on the primary key.
create or replace function mdm._lock_waiters(p_waits jsonb)
returns void
language plpgsql
as $$
declare
  v_lost record;
begin
  if jsonb_typeof(p_waits) is distinct from 'array' then
    raise exception using errcode = 'MJ005', message = 'p_waits is not a JSON array',
      hint = 'Pass [{"job_id": 7, "lease_no": 1, "name": "...", "jobs": [...]}, ...].';
  end if;
  select g.job_id, g.lease_no
  into v_lost
  from (
    select distinct r.job_id, r.lease_no
    from jsonb_to_recordset(p_waits) r (job_id bigint, lease_no bigint)
    order by r.job_id) g
  where (
    select true
    from mdm.aa_job j
    where j.id = g.job_id and j.lease_no = g.lease_no and j.status::text = 'running'
    for no key update) is null;
  if found then
    perform mdm._raise_lease_lost(v_lost.job_id, v_lost.lease_no);
  end if;
end
$$;

-- Points the wait items for these locked children at the latest jobs of the children's workflows, and locks those jobs.
-- A child's idempotency key may belong to a job whose workflow has continued under another kind or key. The lock on the
-- latest job makes continue_job wait, so that it moves the new item too, and keeps a purge from deleting the result. A
-- superseded job is left to _follow_successors.
create or replace function mdm._join_latest_jobs(p_child_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_old_ids bigint[];
  v_new_ids bigint[] := p_child_ids;
begin
  loop
    select array_agg(c.id), array_agg(l.id)
    into v_old_ids, v_new_ids
    from unnest(v_new_ids) c (id)
    cross join lateral mdm._job_to_follow(c.id) l
    where l.is_for_batches;
    exit when v_old_ids is null;
    perform from mdm.aa_job j where j.id = any (v_new_ids) order by j.id for key share;
    update mdm.aa_job_wait_item i
    set (child_id, outcome, ended_at) = (
      select n.id, s.outcome, s.ended_at
      from (select v_new_ids[array_position(v_old_ids, i.child_id)] offset 0) n (id)
      left join lateral mdm._target_outcome_for_wait(n.id, i.wait_no) s on true)
    where i.child_id = any (v_old_ids);
  end loop;
end
$$;

-- Enqueues a JSON array of jobs as children, and saves a wait item for each. p_items has the items, in the same order.
-- A child that existed before is "shared". It is locked, so that no purge deletes its result before the item has
-- committed. If a purge came first, or the child has just handed its idempotency key on to a successor, the child is
-- enqueued again.
create or replace function mdm._enqueue_children(
  p_jobs jsonb,
  p_items mdm.aa_job_wait_item[],
  p_actor_principal_id uuid)
returns void
language plpgsql
as $$
declare
  v_ids bigint[];
  v_shared_ids bigint[];
  v_gone_ids bigint[] := array[]::bigint[];
  v_missing record;
begin
  select array_agg(e.job_id order by e.ord), array_agg(e.job_id) filter (where e.outcome <> 'inserted')
  into v_ids, v_shared_ids
  from mdm.enqueue_jobs(p_jobs, p_actor_principal_id) e;
  if v_shared_ids is not null then
    perform from mdm.aa_job j where j.id = any (v_shared_ids) order by j.id for key share;
    v_gone_ids := array(
      select s.id
      from unnest(v_shared_ids) s (id)
      where coalesce((
        select j.status = 'done' and (mdm._newest_of_key(j.tenant_id, j.job_kind, j.idempotency_key)).o_id <> j.id
        from mdm.aa_job j
        where j.id = s.id), true));
  end if;

  insert into mdm.aa_job_wait_item (job_id, wait_no, place, tenant_id, child_id)
  select (c.item).job_id, (c.item).wait_no, (c.item).place, (c.item).tenant_id, c.id
  from (select unnest(p_items) as item, unnest(v_ids) as id) c
  where c.id <> all (v_gone_ids);
  if v_shared_ids is null then
    return;
  end if;

  perform mdm._join_latest_jobs(v_shared_ids);
  -- A new child will report its end. A shared one may have ended already, or be about to commit that.
  perform mdm._request_check(w.job_id, w.tenant_id, clock_timestamp())
  from (
    select distinct (c.item).job_id, (c.item).tenant_id
    from (select unnest(p_items) as item, unnest(v_ids) as id) c
    where c.id in (select unnest(v_shared_ids))) w;
  if v_gone_ids <> '{}' then
    select jsonb_agg(c.job) as jobs, array_agg(c.item) as items
    into v_missing
    from (select jsonb_array_elements(p_jobs) as job, unnest(p_items) as item, unnest(v_ids) as id) c
    where c.id = any (v_gone_ids);
    perform mdm._enqueue_children(v_missing.jobs, v_missing.items, p_actor_principal_id);
  end if;
end
$$;

-- Saves wait items for jobs that are already children in earlier waits. For each of p_items, the JSON array p_joins
-- names the earlier item.
-- The children are locked before the final reading of their earlier items, so that neither a purge nor a successor
-- misses the new items. If a successor came first, the earlier item has moved to that successor, which is then locked
-- too.
create or replace function mdm._join_children(p_joins jsonb, p_items mdm.aa_job_wait_item[])
returns void
language plpgsql
as $$
declare
  v_found record;
  v_locked_ids bigint[];
begin
  loop
    select array_agg(i.child_id order by n.ord) as child_ids,
      array_agg((n.job_id, n.wait_no, n.place, n.tenant_id, i.child_id, null, i.outcome, i.ended_at)
        ::mdm.aa_job_wait_item) as items,
      min(n.joins::text) filter (where i.child_id is null) as unknown
    into v_found
    from rows from (unnest(p_items), jsonb_array_elements(p_joins)) with ordinality
      n (job_id, wait_no, place, tenant_id, child_id, signal, outcome, ended_at, joins, ord)
    left join lateral (
      select w.wait_no from mdm.aa_job_wait w where w.job_id = n.job_id and w.name = n.joins ->> 'wait' offset 0) e
      on true
    left join lateral (
      select a.child_id, a.outcome, a.ended_at
      from mdm.aa_job_wait_item a
      where (a.job_id, a.wait_no) = (n.job_id, e.wait_no)
        and a.place = case when n.joins ->> 'index' ~ '^[0-9]{1,6}$' then (n.joins ->> 'index')::int + 1 end
      offset 0) i on true;
    if v_found.unknown is not null then
      raise exception using errcode = 'MJ005',
        message = format('an element joins %s, which is no job of an earlier wait', v_found.unknown),
        hint = 'Pass "joins": {"wait": "its name", "index": 0}, where the first element has the index 0.';
    end if;
    exit when v_found.child_ids = v_locked_ids;
    v_locked_ids := v_found.child_ids;
    perform from mdm.aa_job j where j.id = any (v_locked_ids) order by j.id for key share;
  end loop;
  insert into mdm.aa_job_wait_item (job_id, wait_no, place, tenant_id, child_id, outcome, ended_at)
  select i.job_id, i.wait_no, i.place, i.tenant_id, i.child_id, i.outcome, i.ended_at from unnest(v_found.items) i;
  -- They may have ended already.
  perform mdm._request_check(w.job_id, w.tenant_id, clock_timestamp())
  from (select distinct i.job_id, i.tenant_id from unnest(p_items) i) w;
end
$$;

-- Saves validated waits with their items and events, and enqueues their children.
-- An empty wait is over at once. It is saved all the same, so that a later run of the job cannot wait for something
-- else under that name.
create or replace function mdm._insert_waits(p_requests mdm._wait_request[], p_actor_principal_id uuid)
returns void
language plpgsql
as $$
declare
  v_new record;
begin
  with request as materialized (
    select r.*, jsonb_array_length(r.items) as size,
      case when r.items <> '[]' and (r.timeout is not null or r.items @? '$[*].sleep' or r.items @? '$[*].sleep_until')
        then mdm._deadline_of(r) end as deadline
    from unnest(p_requests) r),
  wait as (
    insert into mdm.aa_job_wait as w (
      job_id, wait_no, name, state, size, depth, until, note, deadline, closed_at, outcomes, may_have_plain)
    select r.job_id, r.wait_no, r.name, case r.size when 0 then 'closed' else 'open' end, r.size, r.depth, r.until,
      r.note, r.deadline, case r.size when 0 then clock_timestamp() end, case r.size when 0 then r.items end,
      r.items @? '$[*] ? (exists(@.signal) && !exists(@.own))'
    from request r
    on conflict (job_id, wait_no) do update
    set (state, watched_place, opened_at, deadline, note)
      = ('open', null, excluded.opened_at, excluded.deadline, coalesce(excluded.note, w.note))),
  -- After a replay, most items are there already.
  missing as materialized (
    select r.job_id, r.wait_no, e.place::int, r.tenant_id, e.item, e.item ?| '{signal,sleep,sleep_until}' as is_passive,
      -- What a replay finds missing cannot be joined any more.
      e.item ? 'joins' and r.old_state is null as is_joining
    from request r
    cross join lateral jsonb_array_elements(r.items) with ordinality e (item, place)
    where r.old_state is null or (
      select true
      from mdm.aa_job_wait_item i
      where (i.job_id, i.wait_no, i.place) = (r.job_id, r.wait_no, e.place::int)) is null),
  passive as (
    insert into mdm.aa_job_wait_item (job_id, wait_no, place, tenant_id, signal)
    select m.job_id, m.wait_no, m.place, m.tenant_id, case
      when m.item ? 'own' then mdm._own_signal_key(m.job_id, m.item ->> 'signal')
      when m.item ? 'signal' then mdm._check_signal_key(m.item ->> 'signal')
    end
    from missing m
    where m.is_passive),
  -- A signal, and what a repeated wait is for, may have happened already or be about to commit.
  event as (
    insert into mdm.aa_job_wait_event (due_at, tenant_id, waiter_id)
    select d.due_at, r.tenant_id, r.job_id
    from request r
    cross join lateral (
      values (r.deadline), (case when r.old_state is not null or r.items @? '$[*].signal' then clock_timestamp() end))
      d (due_at)
    where d.due_at is not null
    returning 1)
  select
    jsonb_agg(m.item - 'joins' || jsonb_strip_nulls(jsonb_build_object('tenant_id', m.tenant_id)))
      filter (where not m.is_joining) as jobs,
    array_agg(n.item) filter (where not m.is_joining) as items,
    jsonb_agg(m.item -> 'joins') filter (where m.is_joining) as joins,
    array_agg(n.item) filter (where m.is_joining) as joining_items,
    bool_or(m.item ? 'lock_key' and not m.is_joining) as has_lock_key,
    exists (select from event) as has_event
  into v_new
  from missing m
  cross join lateral (
    select (m.job_id, m.wait_no, m.place, m.tenant_id, null, null, null, null)::mdm.aa_job_wait_item as item) n
  where not m.is_passive;

  if v_new.has_event then
    perform mdm._notify_schedules();
  end if;
  if v_new.has_lock_key then
    perform mdm._check_strict_keys((c.item).job_id, jsonb_agg(c.job))
    from (select unnest(v_new.items) as item, jsonb_array_elements(v_new.jobs) as job) c
    where c.job ? 'lock_key'
    group by (c.item).job_id;
  end if;
  if v_new.joins is not null then
    perform mdm._join_children(v_new.joins, v_new.joining_items);
  end if;
  if v_new.jobs is not null then
    perform mdm._enqueue_children(v_new.jobs, v_new.items, p_actor_principal_id);
  end if;
end
$$;

-- Adds an event that makes resolve_waits check the open wait of a job at p_due_at.
create or replace function mdm._request_check(p_job_id bigint, p_tenant_id uuid, p_due_at timestamptz)
returns void
language plpgsql
as $$
begin
  insert into mdm.aa_job_wait_event (due_at, tenant_id, waiter_id) values (p_due_at, p_tenant_id, p_job_id);
  perform mdm._notify_schedules();
end
$$;

-- Deletes the events for the deadlines of these jobs' waits.
-- Otherwise the event of a long timeout would outlive its wait. Locked events are skipped: such an event is due, and
-- resolve_waits deletes it anyway.
create or replace function mdm._drop_deadlines(p_job_ids bigint[], p_deadlines timestamptz[])
returns void
language plpgsql
as $$
begin
  delete from mdm.aa_job_wait_event e
  where e.ctid = any (array(
    select d.at
    from unnest(p_job_ids, p_deadlines) g (id, deadline)
    cross join lateral (
      select a.ctid as at
      from mdm.aa_job_wait_event a
      where a.due_at = g.deadline and a.waiter_id = g.id
      for update skip locked) d));
end
$$;

-- Makes a new or locked callback wait for the members of its batch, for the first time or again.
-- The members may all have ended already, so the batch is checked once it has committed.
create or replace function mdm._open_batch_wait(p_job_id bigint)
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_tenant_id uuid;
begin
  update mdm.aa_job j
  set available_at = mdm._waiting_time()
  where j.id = p_job_id
  returning j.tenant_id into v_tenant_id;
  insert into mdm.aa_job_wait (job_id, wait_no, state, size)
  select p_job_id, 0, 'open', count(*) from mdm.aa_job_wait_item i where i.job_id = p_job_id and i.wait_no = 0
  on conflict (job_id, wait_no) do update
  set (state, watched_place, opened_at, closed_at) = ('open', null, excluded.opened_at, null);
  perform mdm._request_check(p_job_id, v_tenant_id, clock_timestamp());
end
$$;
