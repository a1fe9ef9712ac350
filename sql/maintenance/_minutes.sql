-- Records the statistics of past minutes, in bounded pieces. Writes aa_job_minute, aa_job_minute_part and
-- aa_job_quarter_hour.

-- Returns the first period between two times whose statistics one call can record. No event lies between p_from and its
-- start.
-- The period has at most c_most_events events of all kinds together, unless more have the very same time. If the whole
-- range has more, the period starts at the first event, so that it is never empty, and shrinks until it is short
-- enough.
create or replace function mdm._period_to_record(
  p_from timestamptz,
  p_latest timestamptz,
  out o_from timestamptz,
  out o_to timestamptz)
returns record
language plpgsql
stable
parallel safe
as $$
declare
  c_most_events constant int := least(10000, 10000 * date_part('epoch', mdm._statement_timeout()));
  c_instant constant interval := interval '1 microsecond';
  v_events int;
  v_last_at timestamptz;
begin
  o_from := p_from;
  o_to := p_latest;
  loop
    select count(*), max(e.at)
    into v_events, v_last_at
    from (select c.at from mdm._counted_events(o_from, o_to) c limit c_most_events + 1) e;
    exit when v_events <= c_most_events or o_to <= o_from + c_instant;
    if o_to = p_latest then
      o_from := mdm._first_counted_event(p_from);
    end if;
    o_to := greatest(least(v_last_at, o_from + (o_to - o_from) / 2), o_from + c_instant);
  end loop;
end
$$;

-- Records the statistics of the minutes and quarter hours that ended since the last call, and deletes those older than
-- a week. Returns how many minutes remain to be recorded.
-- This has to happen before the purge deletes the jobs. A tenant-bound login sees only some jobs, so for such a login
-- the function does nothing.
--
-- A call records a bounded period, and later calls the rest. Otherwise every call could exceed a statement_timeout, and
-- so stop all maintenance. Readers take a minute in aa_job_minute as complete, so the parts of a minute that needs
-- several calls wait in aa_job_minute_part.
create or replace function mdm._record_statistics()
returns int
language plpgsql
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
set max_parallel_workers_per_gather = 0
as $$
declare
  -- A job's transaction may commit a little after its completed_at.
  c_latest constant timestamptz := date_trunc('minute', clock_timestamp() - interval '5 seconds');
  v_expired timestamptz := c_latest - interval '168 hours';
  v_recorded timestamptz := greatest(
    (select max(m.minute) + interval '1 minute' from mdm.aa_job_minute m), v_expired);
  v_period record;
  v_to timestamptz;
begin
  if mdm.bound_tenants() is not null or v_recorded >= c_latest then
    return 0;
  end if;
  v_period := mdm._period_to_record(
    coalesce((select max(p.until) from mdm.aa_job_minute_part p where p.until > v_recorded), v_recorded), c_latest);
  v_to := date_trunc('minute', v_period.o_to);
  if v_to <= v_period.o_from then
    insert into mdm.aa_job_minute_part (until, totals)
    select v_period.o_to, coalesce(jsonb_agg(m), '[]')
    from mdm._measure_minutes(v_period.o_from, v_period.o_to) m
    on conflict do nothing;
    return extract(epoch from c_latest - v_to) / 60;
  end if;

  with part as (
    delete from mdm.aa_job_minute_part p where p.until > v_recorded returning p.totals)
  insert into mdm.aa_job_minute
  select m.minute, m.job_kind, sum(m.done)::int, sum(m.dead)::int, sum(m.errors)::int, sum(m.timed)::int,
    sum(m.wait_seconds), max(m.max_wait_seconds), sum(m.run_seconds), max(m.max_run_seconds)
  from (
    select t.* from part p cross join lateral jsonb_populate_recordset(null::mdm.aa_job_minute, p.totals) t
    union all
    select n.* from mdm._measure_minutes(v_period.o_from, v_to) n) m
  group by 1, 2
  on conflict (minute, job_kind) do nothing;

  insert into mdm.aa_job_quarter_hour
  select date_bin('15 minutes', m.minute, 'epoch'), m.job_kind, sum(m.done)::int, sum(m.dead)::int, sum(m.errors)::int,
    sum(m.timed)::int, sum(m.wait_seconds), max(m.max_wait_seconds), sum(m.run_seconds), max(m.max_run_seconds)
  from mdm.aa_job_minute m
  where m.minute >= (select coalesce(max(q.minute) + interval '15 minutes', v_expired) from mdm.aa_job_quarter_hour q)
    and m.minute < date_bin('15 minutes', v_to, 'epoch')
  group by 1, 2
  on conflict (minute, job_kind) do nothing;

  delete from mdm.aa_job_minute m where m.minute < v_expired;
  delete from mdm.aa_job_minute_part p where p.until < v_expired;
  delete from mdm.aa_job_quarter_hour q where q.minute < v_expired;
  return extract(epoch from c_latest - v_to) / 60;
end
$$;

-- Returns the time up to which statistics are recorded. They need no job that ended before it.
create or replace function mdm._statistics_recorded_until()
returns timestamptz
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
begin
  return greatest('-infinity',
    (select max(m.minute) + interval '1 minute' from mdm.aa_job_minute m),
    (select date_trunc('minute', max(p.until)) from mdm.aa_job_minute_part p));
end
$$;
