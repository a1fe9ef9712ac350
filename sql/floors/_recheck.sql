-- A safety net: searches for unfinished jobs that the floors hide. That can happen only if a job was written without
-- the triggers. The search has to read all the dead index entries that floors normally skip, so under an old snapshot
-- each survey does only a small part of it. One hidden job may be part of a whole bulk load, so finding one deletes all
-- floors, and later surveys measure them afresh. Writes aa_job_floor.

-- Returns whether a pending or running job is hidden by a floor of its kind, its tenant or its lock key.
-- The job is hidden if its time is outside the floor for its priority, or its ID is below a lock key's first_id. A
-- tenant's floor does not cover jobs that are parked for a lock key, so it is not checked for those.
create or replace function mdm._is_below_floor(p_job mdm.aa_job, p_horizon mdm._horizon)
returns boolean
language plpgsql
stable
parallel safe
as $$
declare
  c_priority constant int := case when p_job.status = 'pending' then p_job.priority end;
  c_is_parked constant boolean := p_job.available_at = mdm._parked();
  c_at constant timestamptz := coalesce(p_job.claimed_at, case when c_is_parked then p_job.due_at end,
    p_job.available_at);
begin
  return exists (
    select
    from unnest(array[
      mdm._kind_limit(p_job.job_kind),
      case when not c_is_parked or mdm._limit_scope(p_job.limited_by) = 'tenant'
        then mdm._tenant_limit(p_job.tenant_id, p_job.job_kind) end,
      mdm._key_limit(p_job.tenant_id, p_job.lock_key)]) l (line)
    cross join lateral unnest(mdm._floors_of(l.line, p_horizon)) f
    where coalesce(f.job_kind, p_job.job_kind) = p_job.job_kind
      and (p_job.id < f.first_id
        or (f.priority is not distinct from c_priority
          and not coalesce(case when c_is_parked then f.parked_times end, f.times) @> c_at)));
end
$$;

-- Returns the first unfinished jobs within p_times that a floor hides. With p_gaps_only, checks only floors of kinds.
-- For each floor of each kind, scans p_times in two parts:
--   - The gaps, which the kind's floor excludes. Any job found there is hidden.
--   - The ranges that the kind's floor includes, unless p_gaps_only. A job there can still be hidden by the floor of
--     its tenant or lock key, which _is_below_floor checks.
-- Only the first c_first_jobs of each range are read. Floors exclude only times that had no jobs when they were
-- measured, so a hidden job is expected among the first of its period.
create or replace function mdm._jobs_below_floors(p_times tstzmultirange, p_gaps_only boolean)
returns setof mdm.aa_job
language plpgsql
stable
parallel safe
as $$
declare
  c_first_jobs constant int := 100;
  c_horizon constant mdm._horizon := mdm._current_horizon();
begin
  return query
    select (n.job).*
    from mdm.aa_job_kind k
    cross join lateral unnest(mdm._floors_of(mdm._kind_limit(k.job_kind), c_horizon)) f
    cross join lateral (
      values (case when f.priority is null then 'running' else 'ready' end, f.times), ('parked', f.parked_times))
      s (state, times)
    cross join lateral (
      select g.since, g.before, true from mdm._ranges(p_times - s.times) g
      union all
      select g.since, g.before, false from mdm._ranges(p_times * s.times) g where not p_gaps_only)
      r (since, before, is_gap)
    cross join lateral (
      (select j.job
      from mdm._all_jobs_whole j
      where s.state = 'ready'
        and j.status = 'pending'
        and j.job_kind = k.job_kind
        and j.priority = f.priority
        and j.available_at >= r.since
        and j.available_at < r.before
      order by j.available_at
      limit c_first_jobs)
      union all
      (select j.job
      from mdm._all_jobs_whole j
      where s.state = 'parked'
        and j.available_at = mdm._parked()
        and j.completed_at is null
        and j.job_kind = k.job_kind
        and j.priority = f.priority
        and j.due_at >= r.since
        and j.due_at < r.before
      order by j.due_at
      limit c_first_jobs)
      union all
      (select j.job
      from mdm._all_jobs_whole j
      where s.state = 'running'
        and j.status = 'running'
        and j.job_kind = k.job_kind
        and j.claimed_at >= r.since
        and j.claimed_at < r.before
      order by j.claimed_at
      limit c_first_jobs)) n
    where r.is_gap
      or mdm._is_below_floor(n.job, c_horizon);
end
$$;

-- Searches backwards in time from p_before for a job that a floor hides, and deletes all floors if it finds one.
-- Returns the time from which the next survey continues the search, or NULL when the search is over.
-- Searches one period after another, for about 10 ms. p_held_since is when the old snapshot was first seen. Vacuum has
-- removed no index entries since about then, so later periods are slow to scan, and are only two seconds long. Earlier
-- periods grow with their distance from p_held_since, and one last period covers everything over 30 days before it.
-- Without an old snapshot, a single period covers everything.
create or replace function mdm._recheck_floors(p_before timestamptz, p_held_since timestamptz)
returns timestamptz
language plpgsql
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_shortest_step constant interval := interval '2 seconds';
  c_deadline constant timestamptz := clock_timestamp() + interval '10 milliseconds';
  v_before timestamptz := p_before;
  v_since timestamptz;
begin
  loop
    v_since := case
      when v_before > p_held_since - interval '30 days'
        then v_before - greatest(c_shortest_step, (p_held_since - v_before) / 20, (v_before - clock_timestamp()) / 2)
      else '-infinity'
    end;
    if exists (select from mdm._jobs_below_floors(mdm._times_between(v_since, v_before), p_gaps_only => false)) then
      delete from mdm.aa_job_floor;
      return null;
    end if;
    v_before := v_since;
    exit when v_before = '-infinity' or clock_timestamp() > c_deadline;
  end loop;
  return nullif(v_before, '-infinity');
end
$$;
