-- Reads the floors, which tell a scan of aa_job where it can start. This comment is also the introduction to the
-- folder.
--
-- When a job is claimed or ends, its old index entries stay behind as dead entries, in front of those of the live jobs.
-- PostgreSQL cannot remove them while any session holds an old snapshot, as a backup does, so every scan would get
-- slower with every job. A floor records the times at which live jobs can be, so that a scan can skip the rest.
--
-- Floors belong to a "line": a kind, a tenant in a kind, or a lock key, with the same name as the corresponding limit.
-- A line has a floor for the due times of its pending jobs at each busy priority (and, on a lock key, for each kind).
-- Kinds and lock keys also have one for claimed_at of their running jobs. A floor is a set of time ranges and not a
-- single lower bound, so one old job does not force scans to read everything after it. Jobs that have no floor are
-- scanned from the start of their index range.
--
-- A floor never hides a job, because the time of every unfinished job is in one of these, which _floors_of adds up:
--   1. The ranges in which the line's last survey found jobs (_survey.sql).
--   2. All times from the horizon on, which is a moment shortly before the last survey. New jobs normally arrive there.
--   3. A note, which a trigger writes together with any job that gets an earlier time (_notes.sql).
--   4. The times since a long transaction began to write jobs. Surveys cannot see those jobs, so when the transaction
--      ends, the horizon drops back to its start until the next survey.
-- So a floor and the jobs must be read in the same snapshot, as a stable function does. These functions only read.

-- Returns the horizon in the current snapshot: the time and job ID from which on no floor hides a job.
-- The time is NULL before the first survey. The result also says whether any floors exist, and whether an old snapshot
-- is held.
--
-- The horizon is that of the latest survey, lowered for the writers that the survey lists: the transactions that had
-- written jobs and were still open at that time. Once a writer's jobs are visible, because it has committed or is the
-- current transaction, they may be below the floors without a note. The horizon then drops to the earliest time and ID
-- that those jobs can have.
create or replace function mdm._current_horizon()
returns mdm._horizon
language plpgsql
stable
parallel safe
set enable_sort = off
set jit = off
as $$
declare
  v_survey mdm.aa_job_survey;
  v_horizon mdm._horizon;
  v_writer mdm._writer;
begin
  select s.* into v_survey from mdm.aa_job_survey s order by s.mark desc limit 1;
  v_horizon := (v_survey.horizon, v_survey.horizon_id, v_survey.has_floors is true,
    v_survey.held_since is not null);
  foreach v_writer in array coalesce(v_survey.writers, '{}') loop
    if pg_visible_in_snapshot(v_writer.xid, pg_current_snapshot())
      or v_writer.xid = pg_current_xact_id_if_assigned()
      -- We can read the survey's row, so its transaction should be committed or our own. If it is neither, the row was
      -- restored from another server, whose transaction IDs mean nothing here. Treat all its writers as ended.
      or not (pg_visible_in_snapshot(v_survey.xid, pg_current_snapshot())
        or v_survey.xid is not distinct from pg_current_xact_id_if_assigned())
    then
      v_horizon.at := least(v_horizon.at, v_writer.since);
      v_horizon.id := least(v_horizon.id, v_writer.since_id);
    end if;
  end loop;
  return v_horizon;
end
$$;

-- Returns the set of times from p_since up to but excluding p_before.
-- Inlined, like the other functions in plain SQL here.
create or replace function mdm._times_between(p_since timestamptz, p_before timestamptz)
returns tstzmultirange
language sql
immutable
parallel safe
as $$
  select tstzmultirange(tstzrange(p_since, greatest(p_since, p_before)));
$$;

-- Returns the set of times from p_since on, excluding infinity.
create or replace function mdm._times_since(p_since timestamptz)
returns tstzmultirange
language sql
immutable
parallel safe
as $$
  select tstzmultirange(tstzrange(p_since, 'infinity'));
$$;

-- Returns the set of times up to and including p_until.
create or replace function mdm._times_until(p_until timestamptz)
returns tstzmultirange
language sql
stable
parallel safe
as $$
  select tstzmultirange(tstzrange('-infinity', p_until + interval '1 microsecond'));
$$;

-- Returns a row for each range in a set of times, in order, so that a lateral join can scan an index once per range.
-- "offset 0" makes the bounds plain values: under row-level security, PostgreSQL would not use lower() and upper() in
-- an index condition.
create or replace function mdm._ranges(p_times tstzmultirange)
returns table (since timestamptz, before timestamptz)
language sql
immutable
parallel safe
as $$
  select lower(r.times), upper(r.times) from unnest(p_times) r (times) offset 0;
$$;

-- Returns a line's stored floors, each widened by all times from the horizon on, and by the ranges of the line's notes
-- for that kind and priority.
-- A lock key's first_id is lowered likewise. parked_times gets all of the resulting times too, because parking a job
-- writes no note: any job that was ready may have been parked since the survey.
create or replace function mdm._widen_floors(p_line text, p_floors mdm._floor[], p_horizon mdm._horizon)
returns mdm._floor[]
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
begin
  return array(
    select (f.job_kind, f.priority, n.times, f.parked_times + n.times,
      case when f.first_id is not null then least(f.first_id, p_horizon.id, n.first_id) end)::mdm._floor
    from unnest(p_floors) f
    cross join lateral (
      select f.times + mdm._times_since(p_horizon.at) + coalesce(
          range_agg(o.times) filter (where o.priority is not distinct from f.priority), '{}') as times,
        min(o.job_id) as first_id
      from mdm.aa_job_floor_note o
      where o.line = p_line
        and o.mark >= p_horizon.at
        and o.job_kind = coalesce(f.job_kind, o.job_kind)) n);
end
$$;

-- Returns the current floors of a line, or no row if the line has none. The caller checks p_horizon.has_floors.
-- This is the query behind _floors_of. It reads the line's newest row of aa_job_floor. The stored floors can be used as
-- they are, unless the horizon has dropped since they were measured or the line has notes. Then they are widened.
--
-- Inlined, so that a statement about many lines needs no function call for each. The caller must turn enable_sort off,
-- because a sort would read every old version of the row that a snapshot keeps. BETWEEN replaces = for a similar
-- reason: with an equality, the planner could use the index on horizon for the order, and read past the rows of all
-- other lines.
create or replace function mdm._floors_in_force(p_line text, p_horizon mdm._horizon)
returns table (floors mdm._floor[])
language sql
stable
parallel safe
as $$
  select case
    when f.horizon > p_horizon.at or (
      select true
      from mdm.aa_job_floor_note n
      where n.line = p_line
        and n.mark >= p_horizon.at
      order by n.line, n.mark desc
      limit 1)
    then mdm._widen_floors(p_line, f.floors, p_horizon)
    else f.floors
  end
  from mdm.aa_job_floor f
  where f.line between p_line and p_line
  order by f.line, f.horizon desc
  limit 1;
$$;

-- Returns the floors of a line's pending jobs, by kind and priority; NULL if the line has no floors.
-- For a kind or lock key, the floor of its running jobs comes last.
create or replace function mdm._floors_of(p_line text, p_horizon mdm._horizon)
returns mdm._floor[]
language plpgsql
stable
parallel safe
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  if not p_horizon.has_floors then
    return null;
  end if;
  return (select f.floors from mdm._floors_in_force(p_line, p_horizon) f);
end
$$;

-- Returns the floors of a lock key or tenant limit, by kind and priority; NULL = none.
-- Tenants and lock keys have floors only while an old snapshot is held. At other times PostgreSQL removes their dead
-- index entries soon enough, and floors would cost more than they save.
create or replace function mdm._floors_of_limit(p_limit text)
returns mdm._floor[]
language plpgsql
stable
parallel safe
as $$
declare
  v_horizon mdm._horizon := mdm._current_horizon();
begin
  return case when v_horizon.is_held then mdm._floors_of(p_limit, v_horizon) end;
end
$$;

-- Returns the time at which a scan of a tenant's jobs at p_priority can start, given the tenant's floors.
-- That time is the lower bound of the floor with this priority, or -infinity if there is no such floor.
create or replace function mdm._floor_since(p_floors mdm._floor[], p_priority bigint)
returns timestamptz
language plpgsql
immutable
parallel safe
as $$
declare
  v_floor mdm._floor;
begin
  foreach v_floor in array coalesce(p_floors, '{}') loop
    if v_floor.priority is not distinct from p_priority then
      return lower(v_floor.times);
    end if;
  end loop;
  return timestamptz '-infinity';
end
$$;

-- Splits a scan of a lock key's or tenant limit's jobs into one scan for each floor, and one for the priorities before
-- the first floor.
-- The scans go in the order of (priority, time). Each row describes one scan, which starts at a priority and time, and
-- ends before another priority. Without floors, the result is a single scan of everything. A tenant limit has only one
-- kind, so its p_job_kind is NULL.
--
-- An index scan can start at a given priority and time, but it then reads every later priority from its beginning, dead
-- entries included. That is why each scan ends before the next priority that has a floor.
create or replace function mdm._split_at_floors(p_floors mdm._floor[], p_job_kind text)
returns table (priority bigint, since timestamptz, before_priority bigint)
language plpgsql
immutable
parallel safe
as $$
declare
  v_floor mdm._floor;
begin
  priority := mdm._lowest_priority();
  since := '-infinity';
  foreach v_floor in array coalesce(p_floors, '{}') loop
    continue when v_floor.priority is null or v_floor.job_kind <> p_job_kind;
    before_priority := v_floor.priority;
    return next;
    priority := v_floor.priority;
    since := lower(v_floor.times);
  end loop;
  before_priority := mdm._beyond_priorities();
  return next;
end
$$;

-- Returns the floors of a kind's pending jobs, by priority.
-- Leaves out the kind's last floor, which is that of its running jobs: see _running_times.
create or replace function mdm._kind_floors(p_job_kind text, p_horizon mdm._horizon)
returns mdm._floor[]
language plpgsql
stable
parallel safe
as $$
declare
  c_floors constant mdm._floor[] := mdm._floors_of(mdm._kind_limit(p_job_kind), p_horizon);
begin
  return coalesce(c_floors[:cardinality(c_floors) - 1], '{}');
end
$$;

-- Returns a set of times that contains the claimed_at of every running job of a kind.
create or replace function mdm._running_times(p_job_kind text)
returns tstzmultirange
language plpgsql
stable
parallel safe
as $$
declare
  c_floors constant mdm._floor[] := mdm._floors_of(mdm._kind_limit(p_job_kind), mdm._current_horizon());
begin
  return coalesce((c_floors[cardinality(c_floors)]).times, mdm._times_since('-infinity'));
end
$$;
