-- Beginning a wait: its children, its events and its job's time. The caller has locked the job that waits.

-- Returns whether the wait shares a job that existed before. That job is locked, so that no purge takes its result
-- before the item has committed; if a purge was first, the job is enqueued again.
create or replace function mdm._enqueue_children(
  p_job_id bigint,
  p_wait_no int,
  p_tenant_id uuid,
  p_jobs jsonb,
  p_places int[],
  p_actor_principal_id uuid)
returns boolean
language plpgsql
as $$
declare
  v_ids bigint[];
  v_existing bigint[];
  v_gone bigint[] := array[]::bigint[];
  v_missing record;
begin
  select array_agg(e.job_id order by e.ord), array_agg(e.job_id) filter (where e.outcome <> 'inserted')
  into v_ids, v_existing
  from mdm.enqueue_jobs(p_jobs, p_actor_principal_id) e;
  if v_existing is not null then
    v_gone := array(
      select unnest(v_existing)
      except
      select l.id from (select j.id from mdm.aa_job j where j.id = any (v_existing) order by j.id for key share) l);
  end if;

  insert into mdm.aa_job_wait_item (job_id, wait_no, place, tenant_id, child_id)
  select p_job_id, p_wait_no, c.place, p_tenant_id, c.id
  from unnest(v_ids, p_places) c (id, place)
  where c.id <> all (v_gone);

  if v_gone <> '{}' then
    select jsonb_agg(p_jobs -> (c.ord::int - 1) order by c.ord) as jobs, array_agg(c.place order by c.ord) as places
    into v_missing
    from unnest(v_ids, p_places) with ordinality c (id, place, ord)
    where c.id = any (v_gone);
    perform mdm._enqueue_children(p_job_id, p_wait_no, p_tenant_id, v_missing.jobs, v_missing.places,
      p_actor_principal_id);
  end if;
  return v_existing is not null;
end
$$;

comment on function mdm._enqueue_children(bigint, int, uuid, jsonb, int[], uuid) is
  'Enqueues a JSON array of jobs as the items of a wait, at p_places. Private.';

create or replace function mdm._request_check(p_job_id bigint, p_tenant_id uuid, p_due_at timestamptz)
returns void
language plpgsql
as $$
begin
  insert into mdm.aa_job_wait_event (due_at, tenant_id, waiter_id) values (p_due_at, p_tenant_id, p_job_id);
  perform mdm._notify_schedules();
end
$$;

comment on function mdm._request_check(bigint, uuid, timestamptz) is
  'Has resolve_waits check the open wait of a job at a time. Private.';

-- Otherwise the event of a long timeout would outlive its wait. One that is due may be locked, and goes by itself.
create or replace function mdm._drop_deadline(p_wait mdm.aa_job_wait)
returns void
language plpgsql
as $$
begin
  if p_wait.deadline is not null then
    delete from mdm.aa_job_wait_event e
    where e.ctid = any (array(
      select d.ctid
      from mdm.aa_job_wait_event d
      where d.due_at = p_wait.deadline and d.waiter_id = p_wait.job_id
      for update skip locked));
  end if;
end
$$;

comment on function mdm._drop_deadline(mdm.aa_job_wait) is 'Deletes the event for the deadline of a wait. Private.';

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

comment on function mdm._open_batch_wait(bigint) is
  'Makes a new or locked callback wait for the members of its batch, for the first time or again. Private.';
