-- Finding and taking the events of aa_job_wait_event.

-- While an old snapshot is held, a scan from the start reads every event that has been taken since. After such a slow
-- scan the session reads only recent events for a while, which delays only those of long transactions. It keeps that in
-- the setting mdm.wait_scan; losing it, as behind a pooler, costs one more slow scan.
create or replace function mdm._plan_event_scan(
  p_tenant_ids uuid[],
  out o_since timestamptz,
  out o_whole_at timestamptz)
returns record
language plpgsql
as $$
declare
  c_slow constant interval := interval '5 milliseconds';
  c_pause_factor constant int := 20;
  c_longest_pause constant interval := interval '10 seconds';  -- the scan may only have waited for a lock
  c_commit_time constant interval := interval '1 second';
  c_began constant timestamptz := clock_timestamp();
  c_noted constant jsonb := nullif(current_setting('mdm.wait_scan', true), '')::jsonb;
  v_first timestamptz;
  v_took interval;
  v_pause_until timestamptz;
begin
  o_since := '-infinity';
  if c_began < (c_noted ->> 'whole_at')::timestamptz then
    o_since := (c_noted ->> 'since')::timestamptz;
    o_whole_at := (c_noted ->> 'whole_at')::timestamptz;
  end if;
  select e.due_at
  into v_first
  from mdm.aa_job_wait_event e
  where e.due_at between o_since and c_began
    and (p_tenant_ids is null or e.tenant_id = any (p_tenant_ids))
  order by e.due_at
  limit 1;
  o_since := least(v_first, c_began - c_commit_time);
  v_took := clock_timestamp() - c_began;
  v_pause_until := coalesce(o_whole_at,
    case when v_took > c_slow then clock_timestamp() + least(c_pause_factor * v_took, c_longest_pause) end);
  if v_pause_until is not null then
    perform set_config('mdm.wait_scan', jsonb_build_object('since', o_since, 'whole_at', v_pause_until)::text, false);
  end if;
end
$$;

comment on function mdm._plan_event_scan(uuid[]) is
  'Returns the time from which to read events and, if that may skip some, when to read all again. Private.';

-- An event for a signal or a child is replaced by one for each job that waits for it, because there may be more of
-- those than one call should check.
create or replace function mdm._take_events(
  p_since timestamptz,
  p_until timestamptz,
  p_tenant_ids uuid[],
  out o_events int,
  out o_waiter_ids bigint[])
returns record
language plpgsql
as $$
declare
  c_limit constant int := 1000;
begin
  with taken as (
    delete from mdm.aa_job_wait_event e
    where e.ctid = any (array(
      select d.ctid
      from mdm.aa_job_wait_event d
      where d.due_at between p_since and p_until
        and (p_tenant_ids is null or d.tenant_id = any (p_tenant_ids))
      order by d.due_at
      limit c_limit
      for update skip locked))
    returning e.tenant_id, e.waiter_id, e.child_id, e.signal),
  child as (
    select t.tenant_id, t.child_id, (select j.status from mdm.aa_job j where j.id = t.child_id) as status
    from taken t
    where t.child_id is not null
    group by t.tenant_id, t.child_id),
  replaced as (
    insert into mdm.aa_job_wait_event (due_at, tenant_id, waiter_id, child_id)
    select p_until + interval '1 second', c.tenant_id, null, c.child_id
    from child c
    where c.status = 'running'
    union all
    select p_until, i.tenant_id, i.job_id, null
    from child c
    cross join lateral (
      select a.tenant_id, a.job_id from mdm.aa_job_wait_item a where a.child_id = c.child_id offset 0) i
    where (c.status in ('pending', 'running')) is not true
    union all
    select p_until, t.tenant_id, i.job_id, null::bigint
    from taken t
    cross join lateral (
      select a.job_id
      from mdm.aa_job_wait_item a
      where a.signal = t.signal
        and (a.tenant_id = t.tenant_id or (a.tenant_id is null and t.tenant_id is null))
      offset 0) i
    where t.signal is not null)
  select count(*), array_agg(distinct t.waiter_id) filter (where t.waiter_id is not null)
  into o_events, o_waiter_ids
  from taken t;
end
$$;

comment on function mdm._take_events(timestamptz, timestamptz, uuid[]) is
  'Deletes some due events, skipping locked ones. Returns their number, and the jobs whose waits to check. Private.';

-- Another session that has a job may have read its wait before the event, so that job is left to the next call.
create or replace function mdm._try_lock_waiters(p_job_ids bigint[])
returns bigint[]
language plpgsql
as $$
declare
  v_locked_ids bigint[];
begin
  with waiter as materialized (
    select g.id, (select true from mdm.aa_job j where j.id = g.id for no key update skip locked) as is_locked
    from unnest(p_job_ids) g (id)
    where (select true from mdm.aa_job_wait w where w.job_id = g.id and w.state = 'open')),
  postponed as (
    insert into mdm.aa_job_wait_event (tenant_id, waiter_id)
    select j.tenant_id, w.id
    from waiter w
    cross join lateral (select a.tenant_id from mdm.aa_job a where a.id = w.id offset 0) j
    where w.is_locked is null)
  select coalesce(array_agg(w.id), '{}') into v_locked_ids from waiter w where w.is_locked;
  return v_locked_ids;
end
$$;

comment on function mdm._try_lock_waiters(bigint[]) is
  'Locks and returns those of these jobs that have an open wait. One that is locked already gets a new event. Private.';
