-- Computes the new floors for a survey (see _floors.sql and _survey.sql). Start reading at _measure_floors, the last
-- function: it chooses the lines, and calls _measure_kind, _measure_tenant or _measure_key for each.
--
-- p_old is the horizon in force, and p_new the one that the survey is about to store. Each search for a line's first
-- jobs starts from its current floor, so a dead index entry is not read again once a floor has passed it. These
-- functions only read, and see the jobs of all tenants.

-- Returns the times of a kind's first p_limit jobs within p_times that are in p_state: ready, parked or running.
-- Only the branch for p_state runs. Each state has its own index and time column. Here "ready" means pending and not
-- parked.
create or replace function mdm._first_times(
  p_job_kind text,
  p_priority int,
  p_state text,
  p_times tstzmultirange,
  p_limit int)
returns timestamptz[]
language plpgsql
stable
parallel safe
as $$
begin
  return array(
    select n.at
    from mdm._ranges(p_times) r
    cross join lateral (
      (select j.available_at
      from mdm._all_jobs j
      where p_state = 'ready'
        and j.status = 'pending'
        and j.job_kind = p_job_kind
        and j.priority = p_priority
        and j.available_at >= r.since
        and j.available_at < r.before
      order by j.available_at)
      union all
      (select j.due_at
      from mdm._all_jobs j
      where p_state = 'parked'
        and j.available_at = mdm._parked()
        and j.completed_at is null
        and j.job_kind = p_job_kind
        and j.priority = p_priority
        and j.due_at >= r.since
        and j.due_at < r.before
      order by j.due_at)
      union all
      (select j.claimed_at
      from mdm._all_jobs j
      where p_state = 'running'
        and j.status = 'running'
        and j.job_kind = p_job_kind
        and j.claimed_at >= r.since
        and j.claimed_at < r.before
      order by j.claimed_at)) n (at)
    limit p_limit);
end
$$;

-- Returns the new floor of a kind's ready, parked or running jobs (p_state), as a set of times.
-- p_old_times is the floor in force, or NULL if there is none. The new floor is the union of:
--   1. All times from the new horizon on.
--   2. A short range around each of the first c_most jobs within the old floor. With fewer jobs, skip 3 and 4.
--   3. The old floor's ranges from the last of those jobs up to the old horizon, unchanged, as they were not searched.
--   4. The rest of the time up to the new horizon, starting at the first job in it.
-- The last statement keeps the floor to 2 * c_most ranges, by filling the gaps between any later ones.
--
-- Every claim probes each range of the ready jobs, so c_most is smaller for those than for parked and running jobs.
-- Without an old snapshot, dead entries are cheap to skip, and only the first job gets a range of its own.
create or replace function mdm._measure_times(
  p_job_kind text,
  p_priority int,
  p_state text,
  p_old_times tstzmultirange,
  p_old mdm._horizon,
  p_new mdm._horizon)
returns tstzmultirange
language plpgsql
stable
parallel safe
as $$
declare
  c_most constant int := case when not p_new.is_held then 1 when p_state = 'ready' then 32 else 1000 end;
  c_old_times constant tstzmultirange := coalesce(p_old_times, mdm._times_since('-infinity'))
    - mdm._times_since(p_new.at);
  c_first constant timestamptz[] := mdm._first_times(p_job_kind, p_priority, p_state, c_old_times, c_most);
  c_recent_since constant timestamptz := greatest(c_first[c_most], p_old.at);
  v_times tstzmultirange := mdm._times_since(p_new.at);
begin
  if c_first = '{}' then
    return v_times;
  end if;
  v_times := v_times + (select range_agg(mdm._range_around(f.at)) from unnest(c_first) f (at));
  if cardinality(c_first) < c_most then
    return v_times;
  end if;
  v_times := v_times + c_old_times * mdm._times_between(c_first[c_most], c_recent_since)
    + mdm._times_since(least(p_new.at,
      (mdm._first_times(p_job_kind, p_priority, p_state, mdm._times_between(c_recent_since, p_new.at), 1))[1]));
  return v_times + mdm._times_since(
    least(p_new.at, (select r.since from mdm._ranges(v_times) r offset 2 * c_most - 1 limit 1)));
end
$$;

-- Returns the new floors of a kind: one for each priority that already has a floor or is in p_priorities, and then one
-- with a NULL priority for the running jobs.
-- parked_times includes the times of the ready jobs, because those can be parked later without a note.
create or replace function mdm._measure_kind(
  p_job_kind text,
  p_priorities int[],
  p_old mdm._horizon,
  p_new mdm._horizon)
returns setof mdm._floor
language plpgsql
stable
parallel safe
as $$
declare
  c_most_lanes constant int := 32;  -- the most priorities with a floor, because every claim probes each of them
  c_floors constant mdm._floor[] := mdm._kind_floors(p_job_kind, p_old);
begin
  return query
    select p_job_kind, l.priority, r.times,
      r.times + mdm._measure_times(p_job_kind, l.priority, 'parked', l.parked_times, p_old, p_new), null::bigint
    from (
      select f.priority, f.times, f.parked_times
      from unnest(c_floors) f
      union all
      select p.priority, null, null
      from unnest(p_priorities) p (priority)
      where not exists (select from unnest(c_floors) f where f.priority = p.priority)
      limit c_most_lanes) l
    cross join lateral mdm._measure_times(p_job_kind, l.priority, 'ready', l.times, p_old, p_new) r (times)
    union all
    select p_job_kind, null,
      mdm._measure_times(p_job_kind, null, 'running', mdm._running_times(p_job_kind), p_old, p_new), null, null;
end
$$;

-- Returns up to 32 pairs of kind and priority to measure for a tenant or lock key.
-- The pairs are those that have a floor, and the busy ones in the two parallel arrays. Each comes with the time and ID
-- at which its search can start, which are the lowest possible if it has no floor yet.
create or replace function mdm._with_lanes(p_floors mdm._floor[], p_job_kinds text[], p_priorities int[])
returns table (job_kind text, priority int, since timestamptz, first_id bigint)
language sql
immutable
parallel safe
as $$
  select l.job_kind, l.priority, coalesce(min(l.since), '-infinity'),
    coalesce((select min(f.first_id) from unnest(p_floors) f where f.job_kind = l.job_kind), 0)
  from (
    select f.job_kind, f.priority, lower(f.times) as since from unnest(p_floors) f where f.priority is not null
    union all
    select n.job_kind, n.priority, null from unnest(p_job_kinds, p_priorities) n (job_kind, priority)) l
  group by l.job_kind, l.priority
  limit 32;
$$;

-- Returns the new floors of a tenant in a kind: one for each priority that already has a floor or is in p_priorities.
-- A tenant's floor is a single range for each priority. It starts at the tenant's earliest job, or at the new horizon
-- if that is earlier. The three subqueries find:
--   1. The tenant's first pending job that is not parked.
--   2. For the jobs without a tenant, which are not in ix_aa_job_claim_tenant, the same across all tenants.
--      That is a safe lower bound.
--   3. The first job that waits for the tenant's limit.
create or replace function mdm._measure_tenant(
  p_tenant_id uuid,
  p_job_kind text,
  p_job_kinds text[],
  p_priorities int[],
  p_old mdm._horizon,
  p_new mdm._horizon)
returns setof mdm._floor
language plpgsql
stable
parallel safe
as $$
declare
  c_line constant text := mdm._tenant_limit(p_tenant_id, p_job_kind);
  c_floors constant mdm._floor[] := mdm._floors_of(c_line, p_old);
begin
  return query
    select l.job_kind, l.priority, mdm._times_since(least(p_new.at,
        (select j.available_at
        from mdm._all_jobs j
        where j.status = 'pending'
          and j.tenant_id = any (array[p_tenant_id])
          and j.job_kind = l.job_kind
          and j.priority = l.priority
          and j.available_at between l.since and p_new.at
        order by j.tenant_id, j.available_at
        limit 1),
        (select j.available_at
        from mdm._all_jobs j
        where p_tenant_id is null
          and j.status = 'pending'
          and j.job_kind = l.job_kind
          and j.priority = l.priority
          and j.available_at between l.since and p_new.at
        order by j.available_at
        limit 1),
        (select j.due_at
        from mdm._all_jobs j
        where j.limited_by = c_line
          and j.priority = l.priority
          and j.due_at between l.since and p_new.at
          and j.claimed_at is null
          and j.completed_at is null
        order by j.due_at
        limit 1))),
      null::tstzmultirange, null::bigint
    from mdm._with_lanes(c_floors, p_job_kinds, p_priorities) l;
end
$$;

-- Returns the new floors of a lock key: one for each kind and priority that already has a floor or is in the two
-- arrays, and one for the key's running jobs.
-- A lock key's floor is a single range for each kind and priority. It starts at the earliest due time of a pending job,
-- parked or not, or at the new horizon if that is earlier. first_id is the same kind of bound for scans in the order of
-- ID, which also include running and dead jobs. The last row, without kind or priority, is for the running jobs, and
-- has a short range around each.
create or replace function mdm._measure_key(
  p_tenant_id uuid,
  p_lock_key text,
  p_job_kinds text[],
  p_priorities int[],
  p_old mdm._horizon,
  p_new mdm._horizon)
returns setof mdm._floor
language plpgsql
stable
parallel safe
as $$
declare
  c_floors constant mdm._floor[] := mdm._floors_of(mdm._key_limit(p_tenant_id, p_lock_key), p_old);
begin
  return query
    select l.job_kind, l.priority,
      mdm._times_since(least(p_new.at, (
        select j.due_at
        from mdm._key_jobs_by_time(p_tenant_id, p_lock_key) j
        where j.claimed_at is null
          and j.job_kind = l.job_kind
          and j.priority = l.priority
          and j.due_at between l.since and p_new.at
        order by j.tenant, j.claimed_at, j.due_at
        limit 1))),
      null::tstzmultirange,
      least(p_new.id, (
        select j.id from mdm._key_jobs_of_kind(p_tenant_id, p_lock_key, l.job_kind, l.first_id) j limit 1))
    from mdm._with_lanes(c_floors, p_job_kinds, p_priorities) l
    union all
    select null, null,
      mdm._times_since(p_new.at) + coalesce((
        select range_agg(mdm._range_around(j.claimed_at))
        from mdm._running_key_jobs(p_tenant_id, p_lock_key, c_floors) j), '{}'),
      null, null;
end
$$;

-- Returns the lines that are busy enough to be worth a floor, each with the kinds and priorities in which attempts have
-- ended since p_since.
-- The decision rests on a sample of each kind's latest completed jobs, of the latest failed attempts, and of the latest
-- notes of _note_activity.
--
-- Without an old snapshot, only kinds qualify, at the priorities where over four attempts end per second. In a slower
-- kind, reading a floor would cost claims more than the few dead index entries do.
--
-- Under an old snapshot, every kind in the sample qualifies. A tenant or lock key does if it occurs more than once, or
-- if a hash of the job's ID and time picks it, with a chance of one in c_lot. So a slow tenant or key still gets a new
-- floor about every c_lot attempts, while few of the keys that are used only once get any.
--
-- The sample is bounded, because it delays the claim that takes the survey: c_most_jobs is divided evenly among the
-- kinds that have completed a job since p_since. If there are more than c_most_kinds of those, each survey picks that
-- many at random.
create or replace function mdm._busy_lines(p_since timestamptz, p_is_held boolean)
returns table (line text, tenant_id uuid, lock_key text, job_kind text, priority int)
language plpgsql
stable
parallel safe
as $$
declare
  c_sample constant int := case when p_is_held then 256 else 32 end;
  c_lot constant int := 16;
  c_few constant int := 4;
  c_most_jobs constant int := 8192;
  c_most_kinds constant int := 500;
  c_notes_since constant timestamptz := greatest(p_since, (mdm._current_horizon()).at);  -- earlier ones are deleted
  c_seed constant text := clock_timestamp()::text;
  c_kinds constant text[] := array(
    select k.job_kind
    from mdm.aa_job_kind k
    cross join lateral (
      select
      from mdm._all_jobs j
      where j.status = 'done'
        and j.job_kind = k.job_kind
        and j.completed_at >= p_since
      order by j.completed_at desc
      limit 1) n
    order by hashtext(k.job_kind || c_seed)
    limit c_most_kinds);
  c_jobs_per_kind constant int := least(c_sample, c_most_jobs / greatest(cardinality(c_kinds), 1));
begin
  return query
    with job as materialized (
      select n.id, n.tenant_id, n.lock_key, k.job_kind, n.priority, n.completed_at as ended_at
      from unnest(c_kinds) k (job_kind)
      cross join lateral (
        select j.id, j.tenant_id, j.lock_key, j.priority, j.completed_at
        from mdm._all_jobs j
        where j.status = 'done'
          and j.job_kind = k.job_kind
          and j.completed_at >= p_since
        order by j.completed_at desc
        limit c_jobs_per_kind) n
      union all
      select n.id, n.tenant_id, n.lock_key, n.job_kind, n.priority, a.saved_at
      from (
        (select s.job_id, s.saved_at
        from mdm.aa_job_step s
        where mdm._is_attempt_step(s.name)
          and s.saved_at >= p_since
        order by s.saved_at desc
        limit c_sample)
        union all
        (select o.job_id, lower(o.times)
        from mdm.aa_job_floor_note o
        where o.line between mdm._activity_line() and mdm._activity_line()
          and o.mark >= c_notes_since
        order by o.line desc, o.mark desc
        limit c_sample)) a
      cross join lateral (
        select j.id, j.tenant_id, j.lock_key, j.job_kind, j.priority
        from mdm._all_jobs j
        where j.id = a.job_id
        offset 0) n)
    select l.line, l.tenant_id, l.lock_key, j.job_kind, j.priority
    from job j
    cross join lateral (
      select mdm._kind_limit(j.job_kind), null::uuid, null::text, true
      union all
      select mdm._tenant_limit(j.tenant_id, j.job_kind), j.tenant_id, null, false where p_is_held
      union all
      select mdm._key_limit(j.tenant_id, j.lock_key), j.tenant_id, j.lock_key, false
      where p_is_held and j.lock_key is not null) l (line, tenant_id, lock_key, always)
    group by l.line, l.tenant_id, l.lock_key, j.job_kind, j.priority
    having case
      when p_is_held then bool_or(l.always or hashtext(j.id || ' ' || j.ended_at) % c_lot = 0) or count(*) > 1
      else count(*) > c_few and max(j.ended_at) - min(j.ended_at) < count(*) * interval '0.25 seconds'
    end;
end
$$;

-- Chooses the lines that need new floors, and returns a new row of aa_job_floor for each, measured up to horizon p_new.
-- The three branches of the union choose:
--   1. The busy lines. These are measured only for speed, so some may be left out: beyond c_most_busy, it takes a
--      sample that differs from survey to survey. Kinds are counted apart, so that they crowd out no other line.
--   2. The lines whose floors were measured beyond the horizon now in force. The horizon has dropped because a writer
--      has ended, and that writer's jobs may be below those floors.
--   3. The lines that have floors, and notes that the survey is about to delete.
-- The last two are needed for correctness, and so have no bound.
create or replace function mdm._measure_floors(p_busy_since timestamptz, p_new mdm._horizon)
returns setof mdm.aa_job_floor
language plpgsql
stable
parallel safe
as $$
declare
  c_most_busy constant int := 500;
  c_old constant mdm._horizon := mdm._current_horizon();
begin
  return query
    with busy as materialized (
      select b.* from mdm._busy_lines(p_busy_since, p_new.is_held) b),
    chosen as materialized (
      select r.line
      from (
        select l.line, row_number() over (
          partition by mdm._limit_scope(l.line) = 'kind' order by hashtext(l.line || p_new.at::text)) as place
        from (select distinct b.line from busy b) l) r
      where r.place <= c_most_busy),
    wanted as materialized (
      select w.line, w.tenant_id, w.lock_key, array_agg(w.job_kind) filter (where w.priority is not null) as job_kinds,
        array_agg(w.priority) filter (where w.priority is not null) as priorities, min(w.job_kind) as job_kind
      from (
        select b.line, b.tenant_id, b.lock_key, b.job_kind, b.priority
        from busy b
        where (b.line in (select c.line from chosen c)) is true  -- IS TRUE makes this a hashed lookup, not a join
        union
        select f.line, f.tenant_id, f.lock_key, f.job_kind, null
        from mdm.aa_job_floor f
        where f.horizon > c_old.at
        union
        select n.line, f.tenant_id, f.lock_key, f.job_kind, null
        from (
          -- Without the offset, the planner could read the whole index of lines for its order.
          select distinct a.line
          from (select o.line from mdm.aa_job_floor_note o where o.mark >= c_old.at and o.mark < p_new.at offset 0) a
          where p_new.is_held
            or mdm._limit_scope(a.line) = 'kind') n
        cross join lateral (
          select l.tenant_id, l.lock_key, l.job_kind
          from mdm.aa_job_floor l
          where l.line = n.line
          order by l.line, l.horizon desc
          limit 1) f) w
      where p_new.is_held
        or mdm._limit_scope(w.line) = 'kind'
      group by w.line, w.tenant_id, w.lock_key)
    select w.line, p_new.at, case when w.lock_key is null then w.job_kind end, w.tenant_id, w.lock_key,
      mdm._turn_of(mdm._limit_scope(w.line) = 'tenant', w.tenant_id),
      case mdm._limit_scope(w.line)
        when 'kind' then array(
          select f from mdm._measure_kind(w.job_kind, w.priorities, c_old, p_new) f order by f.priority)
        when 'tenant' then array(
          select f from mdm._measure_tenant(w.tenant_id, w.job_kind, w.job_kinds, w.priorities, c_old, p_new) f
          order by f.priority)
        else array(
          select f from mdm._measure_key(w.tenant_id, w.lock_key, w.job_kinds, w.priorities, c_old, p_new) f
          order by f.job_kind, f.priority)
      end
    from wanted w;
end
$$;
