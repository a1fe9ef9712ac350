-- Reads the current state of the limits of kinds and tenants: which limits apply to a job, which jobs are running or
-- waiting under them, and how many slots are free. Running jobs are counted each time, so there is no counter that a
-- crash could leave wrong. These functions only read.

-- Reads a limit's queue. That includes both its parked jobs and those that have been woken but not claimed yet, so a
-- woken job keeps its position. Inlined.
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

comment on function mdm._waiting_jobs(text, int) is
  'The first p_count jobs that wait for a tenant limit, in claim order. Private.';

-- Includes the jobs that a tenant-bound login cannot see, because they count against the kind's limit too.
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

comment on function mdm._running_jobs(text) is
  'One row for each running job of a kind, and for each hold that has outlasted its lease. Private.';

-- Returns the tenant's own limit, or else the kind's max_running_per_tenant. NULL means that callers need not check the
-- tenant at all. In two cases without a concurrency limit they still must, so the result is "unlimited" instead of
-- NULL:
--   - The job still waits for a tenant limit that has since been removed, and has to be woken.
--   - The kind has max_rate_per_tenant, whose jobs are parked under the same limit name.
create or replace function mdm._tenant_max_running(p_kind mdm.aa_job_kind, p_tenant_id uuid, p_limited_by text)
returns int
language sql
immutable
parallel safe
as $$
  select coalesce(
    (p_kind.tenant_max_running ->> p_tenant_id::text)::int,
    p_kind.max_running_per_tenant,
    case
      when mdm._limit_scope(p_limited_by) = 'tenant' or p_kind.max_rate_per_tenant is not null then mdm._unlimited()
    end);
$$;

comment on function mdm._tenant_max_running(mdm.aa_job_kind, uuid, text) is
  'How many jobs of this kind a tenant may run at once; NULL = no limit. Private.';

-- A tenant's free slots are its limit minus its running jobs, but no more than its tokens if it has a rate. Jobs
-- without a tenant limit are left out of the result. The running jobs of each kind are read once, and counted for all
-- its tenants together.
create or replace function mdm._free_tenant_slots(p_ids bigint[])
returns table (name text, free int, ids bigint[])
language plpgsql
stable
parallel safe
as $$
begin
  return query
    with tenant_limit as materialized (
      select mdm._tenant_limit(j.tenant_id, j.job_kind) as name, j.job_kind, array_agg(j.id) as ids,
        min(mdm._tenant_max_running(k, j.tenant_id, j.limited_by)) as max_running,
        case when count(k.max_rate_per_tenant) > 0 then (
          select (mdm._bucket(r, 'tenant', j.tenant_id)).o_available
          from mdm.aa_job_kind r
          where r.job_kind = j.job_kind)
        end as tokens
      from mdm.aa_job j
      left join mdm.aa_job_kind k on k.job_kind = j.job_kind
      where j.id = any (p_ids)
      group by j.job_kind, j.tenant_id),
    running as materialized (
      select jsonb_object_agg(r.name, r.jobs) as by_name
      from (select distinct t.job_kind from tenant_limit t where t.max_running < mdm._unlimited()) k
      cross join lateral (
        select mdm._tenant_limit(j.tenant_id, k.job_kind) as name, count(*) as jobs
        from mdm._running_jobs(k.job_kind) j
        group by 1) r)
    select t.name, least(greatest(t.max_running - coalesce((r.by_name ->> t.name)::int, 0), 0), t.tokens), t.ids
    from tenant_limit t
    cross join running r
    where t.max_running is not null;
end
$$;

comment on function mdm._free_tenant_slots(bigint[]) is
  'Groups these jobs by their tenant limit, and counts the free slots of each. Private.';

create or replace function mdm._free_kind_slots(p_kind mdm.aa_job_kind)
returns bigint
language plpgsql
stable
parallel safe
as $$
declare
  v_free bigint;
begin
  if p_kind.max_running is not null then
    v_free := p_kind.max_running - (select count(*) from mdm._running_jobs(p_kind.job_kind));
  end if;
  if p_kind.max_rate is not null then
    v_free := least(v_free, (mdm._bucket(p_kind, 'kind', null)).o_available);
  end if;
  return v_free;
end
$$;

comment on function mdm._free_kind_slots(mdm.aa_job_kind) is
  'How many more jobs a kind''s max_running and max_rate allow now; NULL if it has neither. Private.';

-- Lists the limits of a batch in one statement, so that callers can take all the locks at once and skip the checks that
-- no job needs. A job that has both a lock key and a tenant limit appears twice in the arrays.
create or replace function mdm._limits_of_jobs(
  p_ids bigint[],
  out o_ids bigint[],
  out o_names text[],
  out o_lock_nos int[],
  out o_has_lock_key boolean,
  out o_has_tenant_limit boolean,
  out o_capped_kinds text[])
returns record
language plpgsql
stable
parallel safe
as $$
begin
  with job as materialized (
    select j.id, j.job_kind, k.max_running, mdm._key_limit(j.tenant_id, j.lock_key) as key_limit,
      case
        when mdm._tenant_max_running(k, j.tenant_id, j.limited_by) is not null
          then mdm._tenant_limit(j.tenant_id, j.job_kind)
      end as tenant_limit
    from mdm.aa_job j
    left join mdm.aa_job_kind k on k.job_kind = j.job_kind and (k.limited or mdm._has_rate(k))
    where j.id = any (p_ids))
  select
    array_agg(j.id) filter (where j.key_limit is not null) || array_agg(j.id) filter (where j.tenant_limit is not null),
    array_remove(array_agg(j.key_limit) || array_agg(j.tenant_limit), null),
    array_remove(array_agg(mdm._lock_no(j.key_limit)) || array_agg(mdm._lock_no(j.tenant_limit)), null),
    count(j.key_limit) > 0,
    count(j.tenant_limit) > 0,
    array_agg(distinct j.job_kind) filter (where j.max_running is not null)
  into o_ids, o_names, o_lock_nos, o_has_lock_key, o_has_tenant_limit, o_capped_kinds
  from job j;
end
$$;

comment on function mdm._limits_of_jobs(bigint[]) is
  'The lock keys and tenant limits of these jobs and their rows of aa_job_lock, as parallel arrays; whether any job '
  'has either; and their kinds with max_running, NULL = none. Private.';
