-- A job that must wait for its lock key or tenant limit is parked, so that claims do not read it again. Waking only
-- makes it claimable: the claim still checks its limits, so waking too much is safe. Waking skips locked jobs and never
-- waits; the sweep finds what it misses. Writes aa_job.

create or replace function mdm._park_jobs(p_ids bigint[], p_scope text)
returns void
language plpgsql
as $$
begin
  if cardinality(p_ids) > 0 then
    update mdm.aa_job j
    set available_at = mdm._parked(),
      due_at = coalesce(j.due_at, j.available_at),
      limited_by = case p_scope
        when 'key' then mdm._key_limit(j.tenant_id, j.lock_key)
        when 'tenant' then mdm._tenant_limit(j.tenant_id, j.job_kind)
      end
    where j.id = any (p_ids);
  end if;
end
$$;

comment on function mdm._park_jobs(bigint[], text) is
  'Parks locked jobs behind their lock key (p_scope key) or tenant limit (p_scope tenant). Private.';

-- Tenants take turns, so a claim meets only a job or two of each. Parking a backlog at that pace would take a long
-- time, during which the tenants that have a token wait for their turn. Jobs with a lock key are left to their claim,
-- which may park them for the key. The row comparisons are explained in claim/_lanes.sql.
create or replace function mdm._park_backlogs(p_parked_ids bigint[], p_admitted_ids bigint[])
returns void
language plpgsql
as $$
declare
  c_most_jobs constant int := 400;
  v_now timestamptz := clock_timestamp();
  v_ids bigint[];
begin
  with lane as materialized (
    select j.tenant_id, j.job_kind, j.priority, max(j.due_at) as since, count(*) over () as lanes
    from mdm.aa_job j
    where j.id = any (p_parked_ids)
      and (select k.max_rate_per_tenant is not null from mdm.aa_job_kind k where k.job_kind = j.job_kind)
    group by j.tenant_id, j.job_kind, j.priority)
  select array_agg(n.id) filter (where n.lock_key is null and n.due_at is null)
  into v_ids
  from lane l
  cross join lateral (
    select j.id, j.lock_key, j.due_at
    from mdm.aa_job j
    where j.status = 'pending'
      and j.tenant_id is not null
      and (j.tenant_id, j.job_kind, j.priority, j.available_at) >= (l.tenant_id, l.job_kind, l.priority, l.since)
      and (j.tenant_id, j.job_kind, j.priority, j.available_at) <= (l.tenant_id, l.job_kind, l.priority, v_now)
    order by j.tenant_id, j.job_kind, j.priority, j.available_at, j.id
    limit c_most_jobs / l.lanes
    for update skip locked) n;
  perform mdm._park_jobs(mdm._array_except(v_ids, p_admitted_ids), 'tenant');
end
$$;

comment on function mdm._park_backlogs(bigint[], bigint[]) is
  'Parks more of the due jobs behind these, which have just been parked for their tenant''s rate. Private.';

-- The slots and tokens of these kinds are scarce, and a floor could hide the job that is next. Inlined.
create or replace function mdm._ignores_floor(p_kind mdm.aa_job_kind)
returns boolean
language sql
immutable
parallel safe
as $$
  select p_kind.limited or p_kind.max_rate_per_tenant is not null;
$$;

comment on function mdm._ignores_floor(mdm.aa_job_kind) is
  'Whether claims ignore p_floor for a kind: it has a concurrency limit or max_rate_per_tenant. Private.';

-- A woken job goes ahead of the other due jobs of its lane: at the back, each job of a key would wait for the whole
-- backlog. Its original time may lie below a runner's floor, so it goes no further back than p_not_before.
--
-- The lanes of a limited kind are empty once its backlog is parked. As it has no floor, its jobs get their original
-- time back, or each would wait for the backlogs of the other kinds.
create or replace function mdm._unpark_jobs(p_ids bigint[], p_scope text, p_not_before jsonb)
returns int
language plpgsql
as $$
declare
  c_furthest_back constant interval := interval '10 minutes';  -- too recent for the warning about old due jobs
  v_now timestamptz := clock_timestamp();
  v_ids bigint[];
  v_times timestamptz[];
  v_kinds text[];
begin
  if p_ids is null then
    return 0;
  end if;
  with parked as (
    select w.id, w.limited_by, w.job_kind, w.priority, w.due_at
    from mdm.aa_job w
    where w.id = any (p_ids)
      and w.available_at = mdm._parked()
      and mdm._limit_scope(w.limited_by) = p_scope
    for update skip locked),
  place as materialized (
    select array_agg(p.id) as ids, p.job_kind, least(v_now, (
        select d.available_at
        from mdm.aa_job d
        where d.status = 'pending'
          and d.job_kind = p.job_kind
          and d.priority = p.priority
          and d.available_at between greatest(min(p.due_at), (p_not_before ->> p.limited_by)::timestamptz) and v_now
        order by d.available_at, d.id
        limit 1),
      case
        when (select mdm._ignores_floor(k) from mdm.aa_job_kind k where k.job_kind = p.job_kind)
          then greatest(min(p.due_at), v_now - c_furthest_back)
      end) as available_at
    from parked p
    group by p.limited_by, p.job_kind, p.priority)
  select array_agg(u.id order by u.id), array_agg(p.available_at order by u.id), array_agg(distinct p.job_kind)
  into v_ids, v_times, v_kinds
  from place p
  cross join lateral unnest(p.ids) u (id);
  if v_ids is null then
    return 0;
  end if;

  update mdm.aa_job j
  set available_at = v_times[width_bucket(j.id, v_ids)]
  where j.id = any (v_ids);
  perform mdm._notify_runners(k.job_kind) from unnest(v_kinds) k (job_kind);
  return cardinality(v_ids);
end
$$;

comment on function mdm._unpark_jobs(bigint[], text, jsonb) is
  'Makes those of the jobs claimable that are parked for a limit of this scope, and returns how many. p_not_before is '
  '{limit name: earliest new available_at}. Private.';

-- p_kinds and p_tenant_ids are what the calling claim serves; see _next_of_key.
create or replace function mdm._wake_keys(p_job_ids bigint[], p_kinds text[], p_tenant_ids uuid[])
returns int
language plpgsql
as $$
declare
  v_ids bigint[];
  v_not_before jsonb;
begin
  select array_agg(n.id), jsonb_object_agg(k.name, k.not_before)
  into v_ids, v_not_before
  from (
    -- The runner of a completed job has its floor at about that job's available_at.
    select mdm._key_limit(j.tenant_id, j.lock_key) as name, j.tenant_id, j.lock_key,
      max(j.available_at) filter (where j.completed_at is not null) as not_before
    from mdm.aa_job j
    where j.id = any (p_job_ids)
      and exists (select from mdm._waiting_jobs(mdm._key_limit(j.tenant_id, j.lock_key), 1))
    group by j.tenant_id, j.lock_key) k
  cross join lateral unnest(mdm._next_of_key(k.tenant_id, k.lock_key,
    case when p_tenant_ids is null or k.tenant_id = any (p_tenant_ids) then p_kinds else '{}' end)) n (id);
  return mdm._unpark_jobs(v_ids, 'key', v_not_before);
end
$$;

comment on function mdm._wake_keys(bigint[], text[], uuid[]) is
  'Wakes the jobs that are next for the lock keys of these jobs, and returns how many. Private.';

-- A waiting job may have lost its lock key meanwhile. It is woken too, so that a claim parks it for the key, but it
-- uses up no slot.
create or replace function mdm._wake_tenants(p_job_ids bigint[])
returns int
language plpgsql
as $$
declare
  c_largest_claim constant int := 10000;  -- a removed limit can free millions of jobs; later calls wake the rest
  v_ids bigint[];
begin
  select array_agg(w.id)
  into v_ids
  from mdm._free_tenant_slots(p_job_ids) t
  left join lateral (
    select o.place::int
    from (select a.id, row_number() over () as place from mdm._waiting_jobs(t.name, c_largest_claim) a) o
    where t.free between 1 and c_largest_claim
      and (select j.lock_key is null or j.id = any (mdm._next_of_key(j.tenant_id, j.lock_key, '{}'))
        from mdm.aa_job j
        where j.id = o.id)
    offset greatest(t.free - 1, 0)
    limit 1) last_to_run on true
  cross join lateral mdm._waiting_jobs(t.name, coalesce(last_to_run.place, c_largest_claim)) w
  where t.free > 0;
  return mdm._unpark_jobs(v_ids, 'tenant', null);
end
$$;

comment on function mdm._wake_tenants(bigint[]) is
  'Wakes a waiting job for each free slot in the tenant limits of these jobs, and returns how many. Private.';

-- The shortcut that hands a key or slot over when an attempt ends, without waiting for a sweep. It takes no limit lock,
-- so it blocks no claim and no other completion, and it may miss a job that is being parked at this moment.
create or replace function mdm._wake_next(p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_limits record := mdm._limits_of_batch(p_job_ids);
begin
  if v_limits.o_capped_kinds is not null then
    -- No job is parked for max_running: claims skip the kind.
    perform mdm._notify_runners(k.job_kind) from unnest(v_limits.o_capped_kinds) k (job_kind);
  end if;
  if not mdm._is_read_committed() then
    return;
  end if;
  if v_limits.o_has_lock_key then
    perform mdm._wake_keys(p_job_ids, '{}', null);
  end if;
  if v_limits.o_has_tenant_limit then
    perform mdm._wake_tenants(p_job_ids);
  end if;
end
$$;

comment on function mdm._wake_next(bigint[]) is
  'Wakes the jobs that are next for the lock keys and limits of these jobs, whose attempts have just ended. Private.';
