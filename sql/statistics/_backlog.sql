-- Measures a kind's backlog: the throughput against which it counts, and the waiting jobs that may join it.

-- Returns a kind's done jobs per second since p_since.
-- A busy kind is measured over its latest 1,000 jobs only, which bounds the cost.
create or replace function mdm._completion_rate(p_job_kind text, p_since timestamptz)
returns double precision
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_jobs constant int := 1000;
begin
  return (
    select count(*) / greatest(0.001, date_part('epoch',
      clock_timestamp() - case when count(*) = c_jobs then min(d.completed_at) else p_since end))
    from (
      select j.completed_at
      from mdm.aa_job j
      where j.status = 'done' and j.job_kind = p_job_kind and j.completed_at >= p_since
      order by j.completed_at desc
      limit c_jobs) d);
end
$$;

-- Returns when the oldest due job of a kind became due, whatever it waits for; NULL if none is due.
-- Unlike oldest_due, this counts parked and woken jobs. Each round moves on to a later lane with an older job.
create or replace function mdm._waiting_since(p_job_kind text)
returns timestamptz
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_most_lanes constant int := 10;
  c_due constant tstzmultirange := mdm._times_until(clock_timestamp());
  v_since timestamptz := least(mdm.oldest_due(p_job_kind),
    (select u.available_at from mdm._unparked_jobs(p_job_kind, c_due) u limit 1), 'infinity');
  v_older timestamptz;
begin
  for i in 1 .. c_most_lanes loop
    v_older := (select p.due_at from mdm._parked_jobs(p_job_kind) p where p.due_at < v_since limit 1);
    exit when v_older is null;
    v_since := v_older;
  end loop;
  return case when v_since <= clock_timestamp() then v_since end;
end
$$;

-- Returns by how many jobs per second a backlog has been shrinking since p_since (NULL without steady arrivals), and
-- whether it keeps growing.
-- Arrivals are counted in each third of a period, and the quietest third counts: one large batch is no trend. The
-- period is shortened so that a busy kind costs no more than others.
create or replace function mdm._flow(
  p_job_kind text,
  p_since timestamptz,
  out o_net_per_second double precision,
  out o_is_growing boolean)
returns record
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_counted constant int := 2000;
  c_now constant timestamptz := clock_timestamp();
  v_since timestamptz := greatest(p_since, c_now - interval '1 hour');
  v_done timestamptz[];
  v_third interval;
  v_from timestamptz;
  v_before timestamptz;
  v_arrivals bigint;
begin
  select coalesce(array_agg(d.due_at), '{}'), case when count(*) = c_counted then min(d.completed_at) else v_since end
  into v_done, v_since
  from (
    select greatest(j.created_at, coalesce(j.due_at, j.available_at)) as due_at, j.completed_at
    from mdm.aa_job j
    where j.status = 'done' and j.job_kind = p_job_kind and j.completed_at >= v_since
    order by j.completed_at desc
    limit c_counted) d;
  v_third := (c_now - v_since) / 3;
  for i in 0 .. 2 loop
    v_from := v_since + v_third * i;
    v_before := v_from + v_third;
    v_arrivals := least(v_arrivals,
      (select count(*) from unnest(v_done) d (due_at) where d.due_at >= v_from and d.due_at < v_before) + (
        select count(*)
        from (
          select from mdm._unparked_jobs(p_job_kind, mdm._times_between(v_from, v_before))
          union all
          select from mdm._parked_jobs(p_job_kind) p where p.due_at >= v_from and p.due_at < v_before
          limit c_counted / 2) w));
    exit when v_arrivals = 0;
  end loop;
  o_is_growing := 3 * v_arrivals > 1.05 * cardinality(v_done) + 2;
  if v_arrivals > 0 then
    o_net_per_second := (cardinality(v_done) - 3 * v_arrivals) / greatest(date_part('epoch', c_now - v_since), 0.001);
  end if;
end
$$;

-- Returns up to 10,000 waiting jobs whose wait may be over, and that resolve_waits has yet to check.
-- Follows the events as _take_events does, without taking them. They last only a moment while any runner is active.
create or replace function mdm._resumable_jobs()
returns table (id bigint, job_kind text)
language plpgsql
stable
parallel safe
as $$
declare
  c_limit constant int := 10000;
  c_now constant timestamptz := clock_timestamp();
  c_since constant timestamptz := (mdm._find_first_event(
    nullif(current_setting('mdm.wait_scan', true), '')::jsonb, mdm.bound_tenants(), c_now) ->> 'since')::timestamptz;
begin
  return query
    select distinct j.id, j.job_kind
    from (
      select i.job_id
      from mdm.aa_job_wait_event e
      cross join lateral (
        select e.waiter_id
        where e.waiter_id is not null
        union all
        select a.job_id from mdm.aa_job_wait_item a where a.child_id = e.child_id
        union all
        select a.id from mdm._jobs_to_check(e.signal, e.tenant_id) a (id) where e.signal is not null
        offset 0) i (job_id)
      where e.due_at between c_since and c_now
        and (select true from mdm.aa_job_wait o where o.job_id = i.job_id and o.state = 'open')
      limit c_limit) w
    cross join lateral (select a.id, a.job_kind from mdm.aa_job a where a.id = w.job_id offset 0) j;
end
$$;
