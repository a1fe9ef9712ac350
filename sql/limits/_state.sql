-- Reads the current state of the limits of kinds and tenants: which limits apply to a job, which jobs are running or
-- waiting under them, and how many slots are free. A slot is the capacity for one running job. Running jobs are counted
-- each time, so there is no counter that a crash could leave wrong. These functions only read.

-- Returns the first p_count jobs that wait for a tenant limit or lock key, in claim order.
-- The jobs that wait for a limit are its "queue". The queue includes the parked jobs, which are hidden from claims
-- (_parking.sql), and those that have been woken but not claimed yet, so a woken job keeps its position. While an old
-- snapshot keeps dead index entries from being removed, the scan starts at the limit's floors to skip them
-- (floors/_floors.sql). Inlined.
create or replace function mdm._waiting_jobs(p_limit text, p_count int)
returns table (id bigint, priority int, due_at timestamptz)
language sql
stable
parallel safe
as $$
  select n.id, n.priority, n.due_at
  from mdm._split_at_floors(
    case when (select (mdm._current_horizon()).is_held) then mdm._floors_of_limit(p_limit) end, null) s
  -- Compute the name first: under row-level security, the caller's expression might not be used as an index condition.
  cross join lateral (select p_limit offset 0) l (name)
  cross join lateral (
    select w.id, w.priority, w.due_at
    from mdm.aa_job w
    where w.limited_by = l.name
      and (w.priority, w.due_at) >= (s.priority, s.since)
      and w.priority < s.before_priority
      and w.due_at is not null
      and w.claimed_at is null
      and w.completed_at is null
    order by w.priority, w.due_at, w.id) n
  limit p_count;
$$;

-- Returns a tenant's first waiting job in each of these kinds.
-- Inlined.
create or replace function mdm._first_waiting_jobs(p_tenant_id uuid, p_job_kinds text[])
returns table (id bigint)
language sql
stable
parallel safe
as $$
  select w.id
  from unnest(p_job_kinds) k (job_kind)
  cross join lateral mdm._waiting_jobs(mdm._tenant_limit(p_tenant_id, k.job_kind), 1) w;
$$;

-- Returns the tenant of each running job of a kind, and of each of the kind's holds that has outlasted its lease.
-- The result includes the jobs that row-level security hides from a login that is restricted to some tenants, because
-- they count against the kind's limit too. A "hold" stands for a job that has ended while its handler still runs
-- (_holds.sql).
create or replace function mdm._running_jobs(p_job_kind text)
returns table (tenant_id uuid)
language plpgsql
stable
parallel safe
as $$
begin
  return query
    select n.tenant_id
    from mdm._ranges(mdm._running_times(p_job_kind)) r
    cross join lateral (
      select j.tenant_id
      from mdm._all_jobs j
      where j.status = 'running'
        and j.job_kind = p_job_kind
        and j.claimed_at >= r.since
        and j.claimed_at < r.before
      offset 0) n
    union all
    select h.tenant_id
    from mdm.aa_job_hold h
    where h.job_kind = p_job_kind
      and (select j.status = 'running' and j.lease_no = h.lease_no from mdm._all_jobs j where j.id = h.job_id)
        is not true;
end
$$;

-- Returns how many jobs of a kind a tenant may run at once: the limit that is set for this tenant, or else the kind's
-- max_running_per_tenant.
-- NULL means that there is no limit, and that callers need not check the tenant at all. In two cases they must check
-- the tenant although it has no concurrency limit, so the result is _unlimited() instead of NULL:
--   - The job still waits for a tenant limit that has since been removed, and has to be woken.
--   - A rate, a shared limit or a cool-down may apply to the tenant. Jobs that wait for those are parked under the same
--     name as jobs that wait for the tenant's concurrency limit.
-- In a kind with a work_function, the tenant's limits apply to the work, so only the first case does.
create or replace function mdm._tenant_max_running(p_kind mdm.aa_job_kind, p_tenant_id uuid, p_limited_by text)
returns int
language sql
stable
parallel safe
as $$
  select coalesce(
    case when p_kind.work_function is null then coalesce(
      (p_kind.tenant_max_running ->> p_tenant_id::text)::int,
      p_kind.max_running_per_tenant,
      case when mdm._checks_tenant_buckets(p_kind) then mdm._unlimited() end)
    end,
    case when mdm._limit_scope(p_limited_by) = 'tenant' then mdm._unlimited() end);
$$;

-- Returns how many of a tenant's jobs a limit lets run at once, or NULL for any number.
-- Inlined.
create or replace function mdm._max_running_of_tenant(p_limit mdm._limit, p_tenant_id uuid)
returns int
language sql
immutable
parallel safe
as $$
  select coalesce((p_limit.tenant_max_running ->> p_tenant_id::text)::int, p_limit.max_running_per_tenant);
$$;

-- Groups these jobs by their queue, which is that of their tenant and kind, and returns each queue with its free slots.
-- Under one limit, a tenant's free slots are the number of jobs that it may run at once minus its running jobs, but no
-- more than the tokens that its rate has left. A kind can be under two limits, its own and a shared one, and "free" is
-- the smaller of the two results. shared_free is the result for the shared limit alone: the tenant's queues in all
-- kinds of that limit have that many slots among them. shared_free is NULL unless a shared limit restricts the tenant.
--
-- Jobs without a tenant limit are left out of the result. The running jobs of each limit are read once, and counted for
-- all its tenants together.
create or replace function mdm._free_slots_of_queues(p_ids bigint[])
returns table (
  name text,
  job_kind text,
  tenant_id uuid,
  free int,
  ids bigint[],
  shared_limit text,
  shared_free int)
language plpgsql
stable
parallel safe
as $$
begin
  return query
    with queue as materialized (
      select j.job_kind, j.tenant_id, min(k.shared_limit) as shared_limit, array_agg(j.id) as ids
      from mdm.aa_job j
      left join mdm.aa_job_kind k on k.job_kind = j.job_kind
      where j.id = any (p_ids)
      group by j.job_kind, j.tenant_id
      having count(mdm._tenant_max_running(k, j.tenant_id, j.limited_by)) > 0),
    tenant as materialized (
      select l.name, l.job_kinds, mdm._tenant_limit(t.id, l.name) as tenant_limit,
        mdm._max_running_of_tenant(l, t.id) as max_running,
        (select (mdm._bucket(l, 'tenant', t.id)).o_available from mdm._may_have_tenant_bucket(l, t.id) b
          where b.is_possible) as tokens
      from mdm._limits_of_kinds(array(select distinct q.job_kind from queue q)) l
      cross join lateral (select distinct q.tenant_id from queue q where q.job_kind = any (l.job_kinds)) t (id)),
    running as materialized (
      select jsonb_object_agg(r.tenant_limit, r.jobs) as by_name
      from (select distinct t.name, t.job_kinds from tenant t where t.max_running is not null) l
      cross join lateral (
        select mdm._tenant_limit(j.tenant_id, l.name) as tenant_limit, count(*) as jobs
        from unnest(l.job_kinds) k (job_kind)
        cross join lateral mdm._running_jobs(k.job_kind) j
        group by 1) r),
    slots as materialized (
      select jsonb_object_agg(t.tenant_limit, least(t.tokens, case
        when t.max_running is not null
          then greatest(t.max_running - coalesce((r.by_name ->> t.tenant_limit)::int, 0), 0)
      end)) as by_name
      from tenant t
      cross join running r)
    select n.name, q.job_kind, q.tenant_id, least((s.by_name ->> n.name)::int, n.shared_free, mdm._unlimited()), q.ids,
      q.shared_limit, n.shared_free
    from queue q
    cross join slots s
    cross join lateral (
      select mdm._tenant_limit(q.tenant_id, q.job_kind),
        (s.by_name ->> mdm._tenant_limit(q.tenant_id, q.shared_limit))::int) n (name, shared_free);
end
$$;

-- Returns how many more jobs a limit's max_running, max_rate and cool-down allow now, or NULL for any number.
create or replace function mdm._free_kind_slots(p_limit mdm._limit)
returns bigint
language plpgsql
stable
parallel safe
as $$
declare
  v_free bigint;
begin
  if p_limit.max_running is not null then
    v_free := p_limit.max_running - (
      select count(*) from unnest(p_limit.job_kinds) k (job_kind) cross join lateral mdm._running_jobs(k.job_kind));
  end if;
  if p_limit.max_rate is not null or p_limit.cool_down_names is not null then
    v_free := least(v_free, (mdm._bucket(p_limit, 'kind', null)).o_available);
  end if;
  return v_free;
end
$$;

-- Returns the lock keys and tenant limits of these jobs as three parallel arrays: the job, the limit's name, and the
-- limit's row of aa_job_lock.
-- A job that has both a lock key and a tenant limit appears twice in the arrays.
--
-- The function also returns whether any job has a lock key, whether any has a tenant limit, those of the jobs' kinds
-- that have max_running, and the jobs' shared limits. An array is NULL or empty if there is nothing to list. All of
-- that takes one statement, and lets callers take all the locks at once and skip the checks that no job needs.
create or replace function mdm._limits_to_lock(
  p_ids bigint[],
  out o_ids bigint[],
  out o_names text[],
  out o_lock_nos int[],
  out o_has_lock_key boolean,
  out o_has_tenant_limit boolean,
  out o_capped_kinds text[],
  out o_shared_limits text[])
returns record
language plpgsql
stable
parallel safe
as $$
begin
  with job as materialized (
    select j.id, j.job_kind, k.max_running, k.shared_limit, mdm._key_limit(j.tenant_id, j.lock_key) as key_limit,
      case
        when mdm._tenant_max_running(k, j.tenant_id, j.limited_by) is not null
          then mdm._tenant_limit(j.tenant_id, j.job_kind)
      end as tenant_limit,
      mdm._lock_no(mdm._tenant_limit(j.tenant_id, coalesce(mdm._lock_name(k), j.job_kind))) as tenant_lock_no
    from mdm.aa_job j
    left join mdm.aa_job_kind k on k.job_kind = j.job_kind and (k.limited or mdm._may_need_tokens(k))
    where j.id = any (p_ids))
  select
    array_agg(j.id) filter (where j.key_limit is not null) || array_agg(j.id) filter (where j.tenant_limit is not null),
    array_remove(array_agg(j.key_limit) || array_agg(j.tenant_limit), null),
    array_agg(mdm._lock_no(j.key_limit)) filter (where j.key_limit is not null)
      || array_agg(j.tenant_lock_no) filter (where j.tenant_limit is not null),
    count(j.key_limit) > 0,
    count(j.tenant_limit) > 0,
    array_agg(distinct j.job_kind) filter (where j.max_running is not null),
    array_agg(distinct j.shared_limit) filter (where j.shared_limit is not null)
  into o_ids, o_names, o_lock_nos, o_has_lock_key, o_has_tenant_limit, o_capped_kinds, o_shared_limits
  from job j;
end
$$;
