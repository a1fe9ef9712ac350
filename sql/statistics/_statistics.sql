-- Per-minute statistics. They are computed afterwards from the retention indexes, so completing a job writes nothing
-- extra.

-- Returns the completions, deaths and failed attempts between two times, in no order.
-- Inlined, so that a caller's LIMIT ends the scan early.
create or replace function mdm._counted_events(p_from timestamptz, p_to timestamptz)
returns table (job_kind text, at timestamptz, done int, dead int, errors int, wait float8, run float8)
language sql
stable
parallel safe
as $$
  select k.job_kind, c.at, c.done, c.dead, 0 as errors, c.wait, c.run
  from mdm.aa_job_kind k
  -- offset 0 makes this one index probe per kind instead of a scan of the whole index.
  cross join lateral (
    select j.completed_at as at, 1 as done, 0 as dead,
      date_part('epoch',
        j.claimed_at - least(j.claimed_at, greatest(j.created_at, coalesce(j.due_at, j.available_at)))) as wait,
      date_part('epoch', greatest(j.completed_at, j.claimed_at) - j.claimed_at) as run
    from mdm.aa_job j
    where j.status = 'done'
      and j.job_kind = k.job_kind
      and j.completed_at >= p_from
      and j.completed_at < p_to
    union all
    select j.completed_at, 0, 1, null, null
    from mdm.aa_job j
    where j.status in ('dlq', 'failed')
      and j.status = 'dlq'
      and j.job_kind = k.job_kind
      and j.completed_at >= p_from
      and j.completed_at < p_to
    offset 0) c
  union all
  select f.job_kind, s.saved_at, 0, 0, 1, null, null
  from mdm.aa_job_step s
  cross join lateral (select j.job_kind from mdm.aa_job j where j.id = s.job_id offset 0) f
  where mdm._is_attempt_step(s.name)
    and s.saved_at >= p_from
    and s.saved_at < p_to;
$$;

-- Computes the statistics of each minute and kind between two times from the stored jobs.
create or replace function mdm._measure_minutes(p_from timestamptz, p_to timestamptz)
returns setof mdm.aa_job_minute
language plpgsql
stable
parallel safe
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
set max_parallel_workers_per_gather = 0
as $$
begin
  return query
    select date_bin('1 minute', e.at, 'epoch'), e.job_kind, sum(e.done)::int, sum(e.dead)::int, sum(e.errors)::int,
      count(e.run)::int, coalesce(sum(e.wait), 0), max(e.wait), coalesce(sum(e.run), 0), max(e.run)
    from mdm._counted_events(p_from, p_to) e
    group by 1, 2;
end
$$;

-- Returns the earliest time in _counted_events from p_from on, with one probe for each kind and outcome.
create or replace function mdm._first_counted_event(p_from timestamptz)
returns timestamptz
language plpgsql
stable
parallel safe
as $$
begin
  return least(
    (select min(least(
        (select min(j.completed_at)
        from mdm.aa_job j
        where j.status = 'done' and j.job_kind = k.job_kind and j.completed_at >= p_from),
        (select min(j.completed_at)
        from mdm.aa_job j
        where j.status in ('dlq', 'failed') and j.status = 'dlq' and j.job_kind = k.job_kind
          and j.completed_at >= p_from)))
      from mdm.aa_job_kind k),
    (select s.saved_at
    from mdm.aa_job_step s
    where mdm._is_attempt_step(s.name)
      and s.saved_at >= p_from
      and (select true from mdm.aa_job j where j.id = s.job_id)
    order by s.saved_at
    limit 1));
end
$$;
