-- The standard ways to read unfinished jobs by kind or by lock key. Code elsewhere should use these, because they start
-- at the floors (see _floors.sql) and so stay fast under an old snapshot. The functions for a lock key take their
-- starting point from the caller. All of them only read.
--
-- The functions in plain SQL are inlined into the calling query, so a caller's LIMIT ends the scan early. Passing a
-- volatile expression or a subquery as an argument would prevent the inlining.

-- Returns the priorities at which a kind may have pending jobs, in order, each with the times to scan.
-- A priority that has a floor comes from that floor, without a probe. The priorities in between are found with one
-- index probe each, and have to be scanned in full. After 1,000 probes a plain scan is cheaper, so the last row has
-- is_rest set, and stands for its own priority and all later ones.
create or replace function mdm._pending_lanes(p_job_kind text)
returns table (priority bigint, is_rest boolean, times tstzmultirange, parked_times tstzmultirange)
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
  c_most_probes constant int := 1000;
  v_floor mdm._floor;
  v_after bigint := mdm._lowest_priority() - 1;
  v_before bigint;
  v_probes int := 0;
begin
  foreach v_floor in array mdm._kind_floors(p_job_kind, mdm._current_horizon()) || null::mdm._floor loop
    v_before := coalesce(v_floor.priority, mdm._beyond_priorities());
    times := mdm._times_since('-infinity');
    parked_times := times;
    loop
      select j.priority
      into priority
      from mdm.aa_job j
      where j.status = 'pending'
        and j.job_kind = p_job_kind
        and j.priority > v_after
        and j.priority < v_before
      order by j.priority
      limit 1;
      exit when not found;
      v_after := priority;
      v_probes := v_probes + 1;
      is_rest := v_probes > c_most_probes;
      return next;
      if is_rest then
        return;
      end if;
    end loop;
    exit when v_floor.priority is null;
    v_after := v_floor.priority;
    priority := v_floor.priority;
    is_rest := false;
    times := v_floor.times;
    parked_times := v_floor.parked_times;
    return next;
  end loop;
end
$$;

-- Returns the pending jobs of a kind that are not parked, and whose available_at is in p_times, in claim order.
create or replace function mdm._unparked_jobs(p_job_kind text, p_times tstzmultirange)
returns setof mdm.aa_job
language sql
stable
parallel safe
as $$
  select n.*
  from mdm._pending_lanes(p_job_kind) l
  cross join lateral mdm._ranges(l.times * p_times) r
  cross join lateral (
    (select j.*
    from mdm.aa_job j
    where not l.is_rest
      and j.status = 'pending'
      and j.job_kind = p_job_kind
      and j.priority = l.priority
      and j.available_at >= r.since
      and j.available_at < r.before
    order by j.available_at, j.id)
    union all
    (select j.*
    from mdm.aa_job j
    where l.is_rest
      and j.status = 'pending'
      and j.job_kind = p_job_kind
      and j.priority >= l.priority
      and j.available_at >= r.since
      and j.available_at < r.before
    order by j.priority)) n;
$$;

-- Returns the parked jobs of a kind, in claim order.
create or replace function mdm._parked_jobs(p_job_kind text)
returns setof mdm.aa_job
language sql
stable
parallel safe
as $$
  select n.*
  from mdm._pending_lanes(p_job_kind) l
  cross join lateral mdm._ranges(l.parked_times) r
  cross join lateral (
    (select j.*
    from mdm.aa_job j
    where not l.is_rest
      and j.available_at = mdm._parked()
      and j.completed_at is null
      and j.job_kind = p_job_kind
      and j.priority = l.priority
      and j.due_at >= r.since
      and j.due_at < r.before
    order by j.due_at)
    union all
    (select j.*
    from mdm.aa_job j
    where l.is_rest
      and j.available_at = mdm._parked()
      and j.completed_at is null
      and j.job_kind = p_job_kind
      and j.priority >= l.priority
    order by j.priority)) n;
$$;

-- Returns the kinds that may have running jobs.
-- Lets a caller skip the idle kinds, of which there can be thousands, at the cost of one index probe each. A kind with
-- a floor is not probed, as that would read its dead entries.
create or replace function mdm._kinds_with_claims()
returns setof mdm.aa_job_kind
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
  c_has_floors constant boolean := (mdm._current_horizon()).has_floors;
begin
  return query
    select k.*
    from mdm.aa_job_kind k
    where coalesce(
      (select true
      from mdm.aa_job_floor f
      where c_has_floors
        and f.line between mdm._kind_limit(k.job_kind) and mdm._kind_limit(k.job_kind)
      order by f.line, f.horizon desc
      limit 1),
      (select true
      from mdm.aa_job j
      where j.status = 'running'
        and j.job_kind = k.job_kind
      order by j.claimed_at desc
      limit 1));
end
$$;

-- Returns the running jobs of a kind, oldest claim first.
create or replace function mdm._claimed_jobs(p_job_kind text)
returns setof mdm.aa_job
language sql
stable
parallel safe
as $$
  select n.*
  from mdm._ranges(mdm._running_times(p_job_kind)) r
  cross join lateral (
    select j.*
    from mdm.aa_job j
    where j.status = 'running'
      and j.job_kind = p_job_kind
      and j.claimed_at >= r.since
      and j.claimed_at < r.before
    order by j.claimed_at) n;
$$;

-- Returns a tenant's unfinished jobs that have the given lock key, with the columns of ix_aa_job_lock_key.
-- This function and _key_jobs_by_id each expose one of the two indexes on lock keys. Callers add their own conditions
-- and order.
--
-- Both indexes store "no tenant" as the nil UUID. Under row-level security PostgreSQL would not use that expression in
-- an index condition, so these functions bypass the tenant policy. The planner also does not see that the expression is
-- constant here, so callers must start their ORDER BY with the column "tenant" to get an index scan.
--
-- Callers tell pending jobs from running ones by claimed_at. A condition on status would lead the planner to other
-- indexes.
create or replace function mdm._key_jobs_by_time(p_tenant_id uuid, p_lock_key text)
returns table (tenant uuid, claimed_at timestamptz, job_kind text, priority int, due_at timestamptz, id bigint)
language sql
stable
parallel safe
as $$
  select mdm._tenant_or_nil(j.tenant_id), j.claimed_at, j.job_kind, j.priority, coalesce(j.due_at, j.available_at), j.id
  from mdm._all_jobs j
  where j.lock_key = p_lock_key
    and mdm._tenant_or_nil(j.tenant_id) = mdm._tenant_or_nil(p_tenant_id)
    and j.completed_at is null;
$$;

-- Returns a tenant's running jobs that have the given lock key. p_floors are the key's floors; NULL = none.
-- A key's last floor is that of its running jobs. It has a range for each, so one long job does not make a scan read
-- the dead entries of the short ones that have shared the key with it. Inlined.
create or replace function mdm._running_key_jobs(p_tenant_id uuid, p_lock_key text, p_floors mdm._floor[])
returns table (id bigint, job_kind text, claimed_at timestamptz)
language sql
stable
parallel safe
as $$
  select n.id, n.job_kind, n.claimed_at
  from mdm._ranges(coalesce((p_floors[cardinality(p_floors)]).times, '{[-infinity,infinity)}')) r
  cross join lateral (
    select j.id, j.job_kind, j.claimed_at
    from mdm._key_jobs_by_time(p_tenant_id, p_lock_key) j
    where j.claimed_at >= r.since
      and j.claimed_at < r.before
    offset 0) n;
$$;

-- Returns a tenant's pending, running and dead jobs that have the given lock key, from ix_aa_job_key_order.
-- Callers must use job_kind and id together in their bounds and ORDER BY. With id alone, the planner could scan the
-- primary key instead.
create or replace function mdm._key_jobs_by_id(p_tenant_id uuid, p_lock_key text)
returns table (tenant uuid, job_kind text, id bigint, job mdm.aa_job)
language sql
stable
parallel safe
as $$
  select mdm._tenant_or_nil(j.tenant_id), j.job_kind, j.id, j.job
  from mdm._all_jobs_whole j
  where j.lock_key = p_lock_key
    and mdm._tenant_or_nil(j.tenant_id) = mdm._tenant_or_nil(p_tenant_id)
    and j.status in ('pending', 'running', 'dlq');
$$;

-- Returns the pending, running and dead jobs of one kind on a lock key, in the order of id, from p_first_id on.
create or replace function mdm._key_jobs_of_kind(p_tenant_id uuid, p_lock_key text, p_job_kind text, p_first_id bigint)
returns table (id bigint, job mdm.aa_job)
language sql
stable
parallel safe
as $$
  select j.id, j.job
  from mdm._key_jobs_by_id(p_tenant_id, p_lock_key) j
  where (j.job_kind, j.id) >= (p_job_kind, p_first_id)
    and j.job_kind <= p_job_kind
  order by j.tenant, j.job_kind, j.id;
$$;

-- Returns the kinds that may have pending, running or dead jobs with a lock key, and the lowest job ID that each can
-- have there.
-- This is a skip scan: one index probe leads from each kind to the first job of the next. A probe must not run into a
-- kind that has a floor, because it would read that kind's dead index entries. So the probes stop before each such
-- kind, which is added from its floor instead, and may turn out to have no jobs.
create or replace function mdm._kinds_of_key(
  p_tenant_id uuid,
  p_lock_key text,
  p_floors mdm._floor[],
  out o_kinds text[],
  out o_first_ids bigint[])
returns record
language plpgsql
stable
parallel safe
as $$
declare
  v_floor mdm._floor;
  v_after text := '';
  v_kind text;
  v_id bigint;
begin
  -- The last floor is that of the running jobs. It has no kind, so its pass probes for all remaining kinds. A key
  -- without floors gets a NULL floor, which has the same effect.
  foreach v_floor in array coalesce(p_floors, array[null::mdm._floor]) loop
    continue when v_floor.job_kind = v_after;
    loop
      if v_floor.job_kind is null then
        select j.job_kind, j.id
        into v_kind, v_id
        from mdm._key_jobs_by_id(p_tenant_id, p_lock_key) j
        where j.job_kind > v_after
        order by j.tenant, j.job_kind, j.id
        limit 1;
      else
        select j.job_kind, j.id
        into v_kind, v_id
        from mdm._key_jobs_by_id(p_tenant_id, p_lock_key) j
        where j.job_kind > v_after
          and j.job_kind < v_floor.job_kind
        order by j.tenant, j.job_kind, j.id
        limit 1;
      end if;
      exit when not found;
      o_kinds := o_kinds || v_kind;
      o_first_ids := o_first_ids || v_id;
      v_after := v_kind;
    end loop;
    exit when v_floor.job_kind is null;
    o_kinds := o_kinds || v_floor.job_kind;
    o_first_ids := o_first_ids || v_floor.first_id;
    v_after := v_floor.job_kind;
  end loop;
end
$$;
