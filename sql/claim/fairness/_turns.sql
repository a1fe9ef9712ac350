-- Round-robin between the tenants of a fair kind, so that one tenant's backlog cannot starve the others. Start reading
-- at _lock_round_robin, near the end. Normally it searches for the next tenants with due jobs (_next_turns), and locks
-- their jobs (_take_turns).
--
-- Turns are taken within a lane, which is the due jobs of one kind at one priority. The tenants go in the order of
-- their IDs, each with its oldest job. In this file a "turn" is a value of aa_job.turn_of, which is normally the job's
-- tenant ID. Jobs without a tenant share the last turn. Jobs that were enqueued before the kind became fair ("early
-- jobs") have a NULL turn_of, and share the first turn. An array of turns comes with two parallel arrays: "sinces" has
-- the time from which to scan each tenant's jobs, and "first_ids" has the ID of each tenant's first job, if known.
--
-- Each session uses a setting to remember the tenant that it served last. A position that all sessions shared would be
-- a row that every claim has to update.

-- Returns the turn that is shared by the jobs that were enqueued before their kind became fair.
create or replace function mdm._first_turn()
returns uuid
language sql
immutable
parallel safe
as $$
  select mdm._tenant_or_nil(null);
$$;

-- Returns the turn that is shared by the jobs without a tenant.
create or replace function mdm._last_turn()
returns uuid
language sql
immutable
parallel safe
as $$
  select mdm._turn_of(true, null);
$$;

-- Returns up to p_wanted tenants that have a due job in a lane, with the due time and ID of each tenant's first job.
-- Searches the tenants after p_after, up to and including p_until. This is a skip scan: one index probe leads from each
-- tenant to the first job of the next, however many jobs they have. A tenant whose first job is not due counts as
-- "idle", and the search gives up after p_most_idle of those.
--
-- While an old snapshot keeps dead index entries from being removed, a busy tenant has a "floor": a time before which
-- it has no pending job. A probe must not run into such a tenant, because it would read all the dead entries before
-- that time. So each step looks up the next tenant that has a floor (f), and takes the first of these that gives a row:
--   1. The first job of a tenant before f.
--   2. The first job of f, searched from its floor on.
--   3. A placeholder that counts f as idle, so that the next step starts after f.
-- If no further tenant has a floor, p_until takes the place of f.
--
-- If p_most_idle is NULL, the search never gives up, and the probe in 1 scans along the index to the next due job
-- instead of stopping at each tenant. That is far cheaper for each idle tenant, but reads the index entries of all that
-- tenant's delayed and parked (blocked) jobs.
create or replace function mdm._turns_up_to(
  p_lane mdm._claim_lane,
  p_after uuid,
  p_until uuid,
  p_wanted int,
  p_most_idle int,
  p_horizon mdm._horizon,
  out o_turns uuid[],
  out o_sinces timestamptz[],
  out o_first_ids bigint[],
  out o_idle int,
  out o_last_visited uuid)
returns record
language plpgsql
stable
parallel safe
as $$
declare
  c_since constant timestamptz := lower(p_lane.times);
  c_before constant timestamptz := upper(p_lane.times);
  c_latest constant timestamptz := case when p_most_idle is null then c_before else 'infinity' end;
begin
  with recursive visit as (
    select p_after as turn, null::timestamptz as at, null::bigint as id, 0 as due, 0 as idle
    union all
    select n.turn_of, n.available_at, n.id, v.due + (n.available_at < c_before)::int,
      v.idle + (n.available_at >= c_before)::int
    from visit v
    left join lateral (
      select o.turn_of, o.line
      from mdm.aa_job_floor o
      where p_horizon.is_held
        and o.job_kind = p_lane.job_kind
        and o.turn_of > v.turn
        and o.turn_of <= p_until
      order by o.turn_of
      limit 1) f on true
    cross join lateral (
      (select j.turn_of, j.available_at, j.id
      from mdm._all_jobs j
      where j.status = 'pending'
        and j.job_kind = p_lane.job_kind
        and j.priority = p_lane.priority
        and j.turn_of > v.turn
        and j.turn_of < coalesce(f.turn_of, p_until)
        and j.available_at between c_since and c_latest
      order by j.turn_of, j.available_at, j.id
      limit 1)
      union all
      (select j.turn_of, j.available_at, j.id
      from mdm._all_jobs j
      where j.status = 'pending'
        and j.job_kind = p_lane.job_kind
        and j.priority = p_lane.priority
        and j.turn_of <= coalesce(f.turn_of, p_until)
        and (j.turn_of, j.available_at) >= (coalesce(f.turn_of, p_until), greatest(c_since,
          case when f.line is not null then mdm._floor_since(mdm._floors_of(f.line, p_horizon), p_lane.priority) end))
      order by j.turn_of, j.available_at, j.id
      limit 1)
      union all
      select coalesce(f.turn_of, p_until), 'infinity', null
      limit 1) n
    where v.turn < p_until
      and v.due < p_wanted
      and (v.idle >= p_most_idle) is not true)
  select array_agg(v.turn) filter (where v.at < c_before), array_agg(v.at) filter (where v.at < c_before),
    array_agg(v.id) filter (where v.at < c_before), max(v.idle), (array_agg(v.turn))[count(*)]
  into o_turns, o_sinces, o_first_ids, o_idle, o_last_visited
  from visit v;
end
$$;

-- Returns up to p_wanted of the next tenants that have a due job in a lane, by going once round the circle of tenants.
-- The circle goes from the tenant after p_after up to the last turn, and then from the first turn up to p_after. The
-- search stops early once it has p_wanted tenants, or after p_most_idle tenants without a due job (NULL = no limit).
-- The results are those of _next_turns: o_saw_all says that the search has completed the circle.
create or replace function mdm._turns_of_round(
  p_lane mdm._claim_lane,
  p_after uuid,
  p_wanted int,
  p_has_early_jobs boolean,
  p_most_idle int,
  out o_turns uuid[],
  out o_sinces timestamptz[],
  out o_first_ids bigint[],
  out o_last_visited uuid,
  out o_saw_all boolean)
returns record
language plpgsql
stable
parallel safe
as $$
declare
  c_horizon constant mdm._horizon := mdm._current_horizon();
  v_idle_left int := p_most_idle;
  v_found record;
begin
  o_turns := array[]::uuid[];
  o_last_visited := p_after;
  o_saw_all := false;
  while not o_saw_all and cardinality(o_turns) < p_wanted and (v_idle_left <= 0) is not true loop
    if o_last_visited = mdm._last_turn() then
      o_last_visited := mdm._first_turn();
      if p_has_early_jobs then
        o_turns := o_turns || o_last_visited;
        o_sinces := o_sinces || lower(p_lane.times);
        o_first_ids := o_first_ids || null::bigint;
      end if;
    else
      v_found := mdm._turns_up_to(p_lane, o_last_visited,
        case when o_last_visited < p_after then p_after else mdm._last_turn() end,
        p_wanted - cardinality(o_turns), v_idle_left, c_horizon);
      o_turns := o_turns || v_found.o_turns;
      o_sinces := o_sinces || v_found.o_sinces;
      o_first_ids := o_first_ids || v_found.o_first_ids;
      o_last_visited := v_found.o_last_visited;
      v_idle_left := v_idle_left - v_found.o_idle;
    end if;
    o_saw_all := o_last_visited = p_after;
  end loop;
end
$$;

-- Returns up to p_wanted of the next tenants after p_after that have a due job in a lane.
-- Also returns the due time of each tenant's first job, and its ID if known. o_last_visited is the tenant at which the
-- search ended, and o_saw_all says that the search went round all tenants.
--
-- There are three methods, which give the same answer at different costs:
--   1. Step from tenant to tenant. This is the cheapest while most tenants with pending jobs have a due one.
--   2. After c_most_idle tenants without a due job, read the lane's due jobs and group them by tenant.
--   3. If there are c_most_jobs due jobs or more, go round the tenants again, scanning past the idle ones.
create or replace function mdm._next_turns(
  p_lane mdm._claim_lane,
  p_after uuid,
  p_wanted int,
  p_has_early_jobs boolean,
  out o_turns uuid[],
  out o_sinces timestamptz[],
  out o_first_ids bigint[],
  out o_last_visited uuid,
  out o_saw_all boolean)
returns record
language plpgsql
stable
parallel safe
as $$
declare
  c_most_idle constant int := 50;
  c_most_jobs constant int := 4000;
  v_found record := mdm._turns_of_round(p_lane, p_after, p_wanted, p_has_early_jobs, c_most_idle);
  v_jobs bigint;
begin
  if not v_found.o_saw_all and cardinality(v_found.o_turns) < p_wanted then
    select coalesce(array_agg(t.turn) filter (where t.has_turn), '{}'), array_agg(t.since) filter (where t.has_turn),
      coalesce(sum(t.jobs), 0)
    into o_turns, o_sinces, v_jobs
    from (
      select d.turn, d.turn <> mdm._first_turn() or p_has_early_jobs as has_turn, min(d.available_at) as since,
        count(*) as jobs
      from (
        select coalesce(j.turn_of, mdm._first_turn()) as turn, j.available_at
        from mdm._jobs_of_lane(p_lane.job_kind, null, p_lane.priority, p_lane.times) j
        limit c_most_jobs) d
      group by d.turn
      order by d.turn <= p_after, d.turn) t;
    if v_jobs < c_most_jobs then
      o_saw_all := cardinality(o_turns) < p_wanted;
      o_last_visited := coalesce(o_turns[p_wanted], p_after);
      o_turns := o_turns[:p_wanted];
      o_sinces := o_sinces[:p_wanted];
      return;
    end if;
    v_found := mdm._turns_of_round(p_lane, p_after, p_wanted, p_has_early_jobs, p_most_idle => null);
  end if;
  o_turns := v_found.o_turns;
  o_sinces := v_found.o_sinces;
  o_first_ids := v_found.o_first_ids;
  o_last_visited := v_found.o_last_visited;
  o_saw_all := v_found.o_saw_all;
end
$$;

-- Returns the tenants of p_lanes in the order of their turns, starting with the tenant after p_after.
-- This takes the place of _next_turns, and has the same results, when a claim names its tenants. Such a claim needs no
-- search, because it has a lane for each tenant with a due job.
create or replace function mdm._turns_of_lanes(
  p_lanes mdm._claim_lane[],
  p_after uuid,
  out o_turns uuid[],
  out o_sinces timestamptz[],
  out o_first_ids bigint[],
  out o_last_visited uuid,
  out o_saw_all boolean)
returns record
language plpgsql
immutable
parallel safe
as $$
begin
  select array_agg(l.tenant_id order by l.tenant_id <= p_after, l.tenant_id),
    array_agg(lower(l.times) order by l.tenant_id <= p_after, l.tenant_id), null::bigint[], p_after, true
  into o_turns, o_sinces, o_first_ids, o_last_visited, o_saw_all
  from unnest(p_lanes) l;
end
$$;

-- Locks up to p_limit jobs, divided among the tenants in p_turns, and returns their IDs and the tenant that went last.
-- Takes each tenant's oldest jobs. If p_turns has all the tenants with due jobs (p_are_all), each pass of the loop
-- gives every tenant an equal share (v_each), and a remainder goes to the next tenants in order, one job each. A tenant
-- that has too few jobs for its share drops out, and the next pass divides the unused part of that share. If p_are_all
-- is false, each tenant in p_turns gets at most one job, because other tenants may have due jobs too.
create or replace function mdm._take_turns(
  p_lane mdm._claim_lane,
  p_turns uuid[],
  p_sinces timestamptz[],
  p_first_ids bigint[],
  p_are_all boolean,
  p_limit int,
  p_taken_ids bigint[],
  p_skipped jsonb,
  out o_ids bigint[],
  out o_last_turn uuid)
returns record
language plpgsql
as $$
declare
  c_before constant timestamptz := upper(p_lane.times);
  v_turns uuid[] := p_turns;
  v_sinces timestamptz[] := p_sinces;
  v_first_ids bigint[];
  v_taken_ids bigint[];
  v_size int;
  v_each int;
begin
  o_ids := array[]::bigint[];
  while cardinality(o_ids) < p_limit and v_turns <> '{}' loop
    v_taken_ids := p_taken_ids || o_ids;
    v_size := least(cardinality(v_turns), p_limit - cardinality(o_ids));
    v_each := case when p_are_all then (p_limit - cardinality(o_ids)) / v_size else 1 end;
    -- Shortcut: if each tenant gets one job, lock by ID the first jobs that the search has already found. A tenant is
    -- scanned again only if its job has been locked or claimed by another session meanwhile.
    v_first_ids := case
      when v_each = 1 and v_turns = p_turns and o_ids = '{}' and p_skipped is null and not p_first_ids && p_taken_ids
        then p_first_ids[:v_size]
    end;
    with first_job as materialized (
      select j.id
      from mdm._all_jobs j
      where j.id = any (v_first_ids)
        -- IS TRUE keeps the planner to the primary key.
        and (j.status = 'pending' and j.priority = p_lane.priority and j.available_at < c_before) is true
      for update skip locked),
    turn as materialized (
      select t.turn, t.since, t.place, case
        when p_skipped ? mdm._tenant_limit(nullif(t.turn, mdm._last_turn()), p_lane.job_kind) then '{}'
        when t.first_id in (select l.id from first_job l) then array[t.first_id]
        when t.turn = mdm._first_turn() then (mdm._lock_oldest(p_lane, v_each, v_taken_ids, p_skipped)).o_ids
        when t.turn = mdm._last_turn() then array(
          select j.id
          from mdm._all_jobs j
          where j.status = 'pending'
            and j.job_kind = p_lane.job_kind
            and j.priority = p_lane.priority
            and j.turn_of is not null
            and (j.turn_of, j.available_at) >= (t.turn, t.since)
            and j.available_at < c_before
            and j.id <> all (v_taken_ids)
            and not mdm._is_skipped(p_skipped, j.tenant_id, j.job_kind, j.lock_key)
          order by j.turn_of, j.available_at, j.id
          limit v_each
          for update skip locked)
        else array(
          select j.id
          from mdm._all_jobs j
          where j.status = 'pending'
            and j.tenant_id is not null
            and j.tenant_id = any (array[t.turn])
            and j.job_kind = p_lane.job_kind
            and j.priority = p_lane.priority
            and j.available_at >= t.since
            and j.available_at < c_before
            and j.id <> all (v_taken_ids)
            and not mdm._is_skipped(p_skipped, j.tenant_id, j.job_kind, j.lock_key)
          order by j.tenant_id, j.available_at, j.id
          limit v_each
          for update skip locked)
      end as ids
      from unnest(v_turns[:v_size], v_sinces[:v_size], v_first_ids) with ordinality t (turn, since, first_id, place))
    -- DISTINCT is needed because the first turn takes the lane's oldest jobs of any tenant, and so can lock the same
    -- job as that tenant's own turn. o_last_turn becomes the last of the tenants that got the most jobs in this pass.
    -- If p_are_all, the tenants that filled their share move to the end of v_turns, for the next pass.
    select o_ids || array(select distinct unnest(a.ids) from turn a),
      coalesce(v_turns[(max(array[cardinality(t.ids), t.place::int]) filter (where t.ids <> '{}'))[2]], o_last_turn),
      v_turns[v_size + 1:] || array_agg(t.turn) filter (where p_are_all and cardinality(t.ids) = v_each),
      v_sinces[v_size + 1:] || array_agg(t.since) filter (where p_are_all and cardinality(t.ids) = v_each)
    into o_ids, o_last_turn, v_turns, v_sinces
    from turn t;
  end loop;
end
$$;

-- Searches for the next tenants after p_after that have due jobs, and locks up to p_limit of their jobs, in turn.
-- If that gives too few jobs, as when other claims have locked some of them, the search is repeated, up to
-- c_most_searches times in all. o_last_turn is the tenant after which the next claim continues. o_exhausted says that
-- the search went round all tenants without finding enough jobs.
create or replace function mdm._lock_in_searched_turns(
  p_lanes mdm._claim_lane[],
  p_after uuid,
  p_limit int,
  p_taken_ids bigint[],
  p_skipped jsonb,
  p_has_early_jobs boolean,
  out o_ids bigint[],
  out o_last_turn uuid,
  out o_exhausted boolean)
returns record
language plpgsql
as $$
declare
  c_most_searches constant int := 4;
  c_lane constant mdm._claim_lane := p_lanes[1];
  v_found record;
  v_taken record;
begin
  o_ids := array[]::bigint[];
  o_last_turn := p_after;
  for i in 1 .. c_most_searches loop
    if c_lane.tenant_id is null then
      v_found := mdm._next_turns(c_lane, o_last_turn, p_limit - cardinality(o_ids), p_has_early_jobs);
    else
      v_found := mdm._turns_of_lanes(p_lanes, o_last_turn);
    end if;
    v_taken := mdm._take_turns(c_lane, v_found.o_turns, v_found.o_sinces, v_found.o_first_ids, v_found.o_saw_all,
      p_limit - cardinality(o_ids), p_taken_ids || o_ids, p_skipped);
    o_ids := o_ids || v_taken.o_ids;
    o_last_turn := coalesce(case when v_found.o_saw_all then v_taken.o_last_turn else v_found.o_last_visited end,
      o_last_turn);
    o_exhausted := v_found.o_saw_all and cardinality(o_ids) < p_limit;
    exit when cardinality(o_ids) = p_limit or o_exhausted;
  end loop;
end
$$;

-- Sorts all due jobs of a lane into turns, starting with the tenant after p_after, and locks the first p_limit jobs.
-- The results are those of _lock_in_searched_turns. But if the lane has many due jobs, or any that were enqueued before
-- the kind was fair, nothing is locked and the results are NULL.
--
-- This function is for a lane whose tenants are held back by a limit. Their jobs are parked, and are woken only as
-- slots or tokens become free. So most tenants have no due job, and the others have one or two. A search from tenant to
-- tenant would step over many idle tenants, and would have to start again whenever another claim had locked the jobs
-- that it found. So the due jobs are read once and sorted: every tenant's first job, then every tenant's second, and so
-- on.
create or replace function mdm._lock_in_sorted_turns(
  p_lane mdm._claim_lane,
  p_after uuid,
  p_limit int,
  p_taken_ids bigint[],
  p_skipped jsonb,
  out o_ids bigint[],
  out o_last_turn uuid,
  out o_exhausted boolean)
returns record
language plpgsql
as $$
declare
  c_most_jobs constant int := least(256 * p_limit, 1024);  -- with more due jobs, a search by tenant is cheaper
  v_ids bigint[];
begin
  with due as materialized (
    select j.id, j.turn_of, j.available_at, j.tenant_id, j.lock_key
    from mdm._jobs_of_lane(p_lane.job_kind, null, p_lane.priority, p_lane.times) j
    limit c_most_jobs + 1)
  select array(
    select d.id
    from due d
    where d.id <> all (p_taken_ids)
      and not mdm._is_skipped(p_skipped, d.tenant_id, p_lane.job_kind, d.lock_key)
    order by row_number() over (partition by d.turn_of order by d.available_at, d.id), d.turn_of <= p_after, d.turn_of)
  into v_ids
  from due a
  having count(*) <= c_most_jobs
    and count(a.turn_of) = count(*);
  if not found then
    return;
  end if;

  select coalesce(array_agg(l.id), '{}'), coalesce((array_agg(l.turn_of))[count(*)], p_after), count(*) < p_limit
  into o_ids, o_last_turn, o_exhausted
  from (
    select n.id, n.turn_of
    from unnest(v_ids) c (id)
    cross join lateral (
      select j.id, j.turn_of
      from mdm._all_jobs j
      where j.id = c.id
        -- IS TRUE keeps the planner to the primary key.
        and (j.status = 'pending' and j.priority = p_lane.priority and j.available_at < upper(p_lane.times)) is true
      for update skip locked) n
    limit p_limit) l;
end
$$;

-- Locks up to p_limit due jobs of a fair kind, with its tenants taking turns. Returns their IDs, and the same flags as
-- _lock_oldest.
-- p_lanes all have the same kind and priority: either one lane for all tenants, or one for each tenant that the claim
-- names.
--
-- The turns continue after the tenant that this claim served last, or else after the tenant that this session served
-- last. A new session starts at a random position. io_last_turns has the tenant that each lane served last, as {name of
-- a setting: tenant}, for _remember_turns to store.
create or replace function mdm._lock_round_robin(
  p_lanes mdm._claim_lane[],
  p_limit int,
  p_taken_ids bigint[],
  p_skipped jsonb,
  inout io_last_turns jsonb,
  out o_ids bigint[],
  out o_has_isolated boolean,
  out o_has_idempotency_key boolean,
  out o_has_lock_key boolean,
  out o_may_expire boolean,
  out o_exhausted boolean)
returns record
language plpgsql
as $$
declare
  c_few constant int := least(p_limit, 50);
  c_lane constant mdm._claim_lane := p_lanes[1];
  c_setting constant text := 'mdm.turn_' || md5(c_lane.job_kind || ' ' || c_lane.priority);
  v_last uuid := coalesce(io_last_turns ->> c_setting, nullif(current_setting(c_setting, true), ''),
    gen_random_uuid()::text)::uuid;
  v_head record;
  v_is_sorted boolean := false;
  v_taken record;
  v_rest record;
begin
  -- Read the first few jobs of the lane, to learn whether all its due jobs fit into the batch, and whether the oldest
  -- is an early job, or a job that was parked for a limit and has been woken.
  select count(*) <= c_few and c_lane.tenant_id is null as all_fit,
    (array_agg(h.turn_of))[1] is null as has_early_jobs,
    mdm._needs_admission(c_lane)
      and (select w.due_at is not null from mdm._all_jobs w where w.id = (array_agg(h.id))[1]) as is_woken
  into v_head
  from (
    select j.id, j.turn_of
    from mdm._jobs_of_lane(c_lane.job_kind, null, c_lane.priority, c_lane.times) j
    where c_lane.tenant_id is null
    limit c_few + 1) h;

  -- If the due jobs are few and all fit, turns do not matter.
  o_ids := array[]::bigint[];
  o_exhausted := false;
  if not v_head.all_fit then
    if v_head.is_woken then
      v_taken := mdm._lock_in_sorted_turns(c_lane, v_last, p_limit, p_taken_ids, p_skipped);
      v_is_sorted := v_taken.o_ids is not null;
    end if;
    if not v_is_sorted then
      v_taken := mdm._lock_in_searched_turns(p_lanes, v_last, p_limit, p_taken_ids, p_skipped, v_head.has_early_jobs);
    end if;
    o_ids := v_taken.o_ids;
    v_last := v_taken.o_last_turn;
    o_exhausted := v_taken.o_exhausted;
  end if;
  io_last_turns := coalesce(io_last_turns, '{}') || jsonb_build_object(c_setting, v_last);

  -- Fill the rest of the batch with the oldest jobs, whatever their tenant. Omit this if the search went round all
  -- tenants without finding enough jobs, and p_skipped excludes some keys or tenants. The scan would then have to read
  -- past the whole backlog of those keys and tenants, and could find only early jobs.
  if cardinality(o_ids) < p_limit and c_lane.tenant_id is null and not (o_exhausted and p_skipped is not null) then
    v_rest := mdm._lock_oldest(c_lane, p_limit - cardinality(o_ids), p_taken_ids || o_ids, p_skipped);
    o_ids := o_ids || v_rest.o_ids;
    o_exhausted := v_rest.o_exhausted;
  end if;

  select bool_or(j.run_alone) is true, count(j.idempotency_key) > 0, count(j.lock_key) > 0,
    c_lane.has_expiry or (select true from mdm.aa_job_expiry e where e.job_id between min(j.id) and max(j.id) limit 1)
  into o_has_isolated, o_has_idempotency_key, o_has_lock_key, o_may_expire
  from mdm._all_jobs j
  where j.id = any (o_ids);
end
$$;

-- Stores in the session's settings the tenant that each fair lane served last, so that the next claim continues there.
create or replace function mdm._remember_turns(p_last_turns jsonb)
returns void
language plpgsql
as $$
begin
  perform set_config(t.key, t.value, false) from jsonb_each_text(p_last_turns) t;
end
$$;
