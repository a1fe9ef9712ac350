-- Who runs under a limit, who waits for it, and who is next. These functions only read. Running jobs are counted each
-- time, so there is no counter that a crash could leave wrong.

-- Callers tell pending from running by claimed_at, because a condition on the status would lead the planner to other
-- indexes. Inlined.
create or replace function mdm._jobs_of_key(p_tenant_id uuid, p_lock_key text)
returns table (id bigint, claimed_at timestamptz, job_kind text, priority int, due_at timestamptz)
language sql
stable
parallel safe
as $$
  select j.id, j.claimed_at, j.job_kind, j.priority, coalesce(j.due_at, j.available_at)
  from mdm.aa_job j
  where j.lock_key = p_lock_key
    and mdm._tenant_or_nil(j.tenant_id) = mdm._tenant_or_nil(p_tenant_id)
    and j.completed_at is null;
$$;

comment on function mdm._jobs_of_key(uuid, text) is 'The unfinished jobs of a tenant with this lock key. Private.';

-- Inlined.
create or replace function mdm._holds_of_key(p_tenant_id uuid, p_lock_key text)
returns table (id bigint)
language sql
stable
parallel safe
as $$
  select h.job_id
  from mdm.aa_job_hold h
  where h.lock_key = p_lock_key
    and h.tenant_id is not distinct from p_tenant_id;
$$;

comment on function mdm._holds_of_key(uuid, text) is 'The jobs that have a hold on a tenant''s lock key. Private.';

-- A job waits from the time it is parked until it is claimed, so it keeps its place after it has been woken. Inlined.
create or replace function mdm._waiting_jobs(p_limit text, p_count int)
returns table (id bigint, priority int, due_at timestamptz)
language sql
stable
parallel safe
as $$
  select w.id, w.priority, w.due_at
  from mdm.aa_job w
  where w.limited_by = p_limit
    and w.due_at is not null
    and w.claimed_at is null
    and w.completed_at is null
  order by w.priority, w.due_at, w.id
  limit p_count;
$$;

comment on function mdm._waiting_jobs(text, int) is
  'The first p_count jobs that wait for a lock key or tenant limit, in claim order. Private.';

-- Includes the jobs that a tenant-bound login cannot see, because they count against the kind's limit too.
create or replace function mdm._running_jobs(p_job_kind text)
returns table (tenant_id uuid)
language plpgsql
stable
parallel safe
as $$
begin
  return query
    select j.tenant_id
    from mdm._all_jobs j
    where j.status = 'running'
      and j.job_kind = p_job_kind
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

-- A tenant's own limit overrides the kind's limit per tenant. For a job that still waits for a limit that was removed,
-- the limit is unbounded rather than absent, so that the job is woken. So it is under max_rate_per_tenant, whose jobs
-- wait in the same queue.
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

-- The running jobs of a kind are read once for all its tenants. Under a rate, a slot is free only if it has a token.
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

-- Normally one job is next: the first due job in claim order, whatever its kind. A kind that is paused or has no runner
-- must not block the key, so the first job of the next kind follows it, up to the first kind that is served. p_kinds
-- are the kinds of the calling claim, whose worker may not have announced itself. If the key has a blocker (see
-- _strict_order.sql), the order is that of the ids, and ends there.
create or replace function mdm._next_of_key(p_tenant_id uuid, p_lock_key text, p_kinds text[])
returns bigint[]
language plpgsql
stable
parallel safe
as $$
declare
  v_now timestamptz := clock_timestamp();
  v_strict_kinds text[];
  v_blocker_id bigint;
  v_ids bigint[];
  v_kinds text[];
begin
  if exists (select from mdm._jobs_of_key(p_tenant_id, p_lock_key) j where j.claimed_at is not null)
    or exists (select from mdm._holds_of_key(p_tenant_id, p_lock_key))
  then
    return array[]::bigint[];
  end if;

  v_strict_kinds := mdm._strict_kinds();
  if v_strict_kinds is not null then
    select b.id into v_blocker_id from mdm._blocker_of_key(p_tenant_id, p_lock_key, v_strict_kinds) b;
  end if;
  if v_blocker_id is not null then
    select d.o_ids, d.o_kinds
    into v_ids, v_kinds
    from mdm._due_up_to_blocker(p_tenant_id, p_lock_key, v_blocker_id, v_now) d;
  else
    with recursive first_of_kind as (
      select null::bigint as id, '' as job_kind, null::int as priority, null::timestamptz as due_at
      union all
      select n.id, n.job_kind, n.priority, n.due_at
      from first_of_kind f
      cross join lateral (
        select j.id, j.job_kind, j.priority, j.due_at
        from mdm._jobs_of_key(p_tenant_id, p_lock_key) j
        where j.claimed_at is null
          and j.job_kind > f.job_kind
          and j.due_at <= v_now
        order by j.claimed_at, j.job_kind, j.priority, j.due_at, j.id
        limit 1) n)
    select coalesce(array_agg(f.id order by f.priority, f.due_at, f.id), '{}'),
      array_agg(f.job_kind order by f.priority, f.due_at, f.id)
    into v_ids, v_kinds
    from first_of_kind f
    where f.id is not null;
  end if;

  for i in 1 .. cardinality(v_ids) - 1 loop
    continue when exists (select from mdm.aa_job_kind k where k.job_kind = v_kinds[i] and k.paused_until > v_now);
    if v_kinds[i] = any (p_kinds) then
      return v_ids[:i];
    elsif exists (
      select
      from mdm._live_runners() r
      where v_kinds[i] = any (r.kinds)
        and (r.tenant_ids is null or p_tenant_id = any (r.tenant_ids)))
    then
      return v_ids[:i];
    end if;
  end loop;
  return v_ids;
end
$$;

comment on function mdm._next_of_key(uuid, text, text[]) is
  'The jobs that may take a lock key next, in order; empty while the key is held or blocked. Private.';

-- Lets callers take all locks at once, and skip the checks that do not apply.
create or replace function mdm._limits_of_batch(
  p_ids bigint[],
  out o_ids bigint[],
  out o_lock_nos int[],
  out o_has_lock_key boolean,
  out o_has_tenant_limit boolean,
  out o_capped_kinds text[],
  out o_has_rate boolean)
returns record
language plpgsql
stable
parallel safe
as $$
begin
  with job as materialized (
    select j.id, j.job_kind, k.max_running, mdm._has_rate(k) as has_rate,
      mdm._lock_no(mdm._key_limit(j.tenant_id, j.lock_key)) as key_lock,
      case
        when mdm._tenant_max_running(k, j.tenant_id, j.limited_by) is not null
          then mdm._lock_no(mdm._tenant_limit(j.tenant_id, j.job_kind))
      end as tenant_lock
    from mdm.aa_job j
    left join mdm.aa_job_kind k on k.job_kind = j.job_kind and (k.limited or mdm._has_rate(k))
    where j.id = any (p_ids))
  select
    array_agg(j.id) filter (where j.key_lock is not null) || array_agg(j.id) filter (where j.tenant_lock is not null),
    array_remove(array_agg(j.key_lock) || array_agg(j.tenant_lock), null),
    count(j.key_lock) > 0,
    count(j.tenant_lock) > 0,
    array_agg(distinct j.job_kind) filter (where j.max_running is not null),
    bool_or(j.has_rate) is true
  into o_ids, o_lock_nos, o_has_lock_key, o_has_tenant_limit, o_capped_kinds, o_has_rate
  from job j;
end
$$;

comment on function mdm._limits_of_batch(bigint[]) is
  'The rows of aa_job_lock that these jobs need, as parallel arrays; whether any job has a lock key or a tenant limit; '
  'their kinds with max_running, NULL = none; and whether any has a rate. Private.';

create or replace function mdm._is_read_committed()
returns boolean
language sql
stable
parallel safe
as $$
  select current_setting('transaction_isolation') = 'read committed';
$$;

comment on function mdm._is_read_committed() is
  'Whether each statement sees who runs and waits now. A stricter transaction must neither admit nor wake. Private.';
