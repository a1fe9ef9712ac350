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

-- A turn yields one job, so a fair kind's full tenant would take a place in one round of the claim after another. The
-- jobs behind a parked one cannot have a slot either. One with a lock key is left to _admit_jobs.
create or replace function mdm._park_jobs_behind(p_parked_ids bigint[], p_limit int, p_now timestamptz)
returns int
language plpgsql
as $$
declare
  v_ids bigint[];
begin
  select array_agg(b.id) filter (where b.lock_key is null)
  into v_ids
  from (
    select n.id, n.lock_key
    from (
      select distinct on (j.tenant_id, j.job_kind, j.priority) j.tenant_id, j.job_kind, j.priority, j.due_at, j.id
      from mdm.aa_job j
      where j.id = any (p_parked_ids)
        and mdm._limit_scope(j.limited_by) = 'tenant'
      order by j.tenant_id, j.job_kind, j.priority, j.due_at desc, j.id desc) p
    cross join lateral (
      select j.id, j.lock_key
      from mdm.aa_job j
      where j.status = 'pending'
        and j.tenant_id is not null
        and j.tenant_id = any (array[p.tenant_id])
        and j.job_kind = p.job_kind
        and j.priority = p.priority
        and j.available_at between p.due_at and p_now
        and (j.available_at > p.due_at or j.id > p.id)
      order by j.tenant_id, j.available_at, j.id
      for update skip locked) n
    limit p_limit) b;
  perform mdm._park_jobs(v_ids, 'tenant');
  return coalesce(cardinality(v_ids), 0);
end
$$;

comment on function mdm._park_jobs_behind(bigint[], int, timestamptz) is
  'Parks up to p_limit due jobs behind those that this claim has just parked for a tenant limit, and returns how many. '
  'Private.';

-- A woken job gets its original time back, and so its position among the jobs of all kinds.
create or replace function mdm._unpark_jobs(p_ids bigint[], p_scope text)
returns int
language plpgsql
as $$
declare
  v_count int;
  v_kinds text[];
begin
  if p_ids is null then
    return 0;
  end if;
  with woken as (
    update mdm.aa_job j
    set available_at = j.due_at
    where j.id = any (array(
      select w.id
      from mdm.aa_job w
      where w.id = any (p_ids)
        and (w.available_at = mdm._parked()) is true  -- IS TRUE keeps the planner to the primary key
        and mdm._limit_scope(w.limited_by) = p_scope
      for update skip locked))
    returning j.job_kind)
  select count(*), array_agg(distinct w.job_kind)
  into v_count, v_kinds
  from woken w;
  perform mdm._notify_runners(k.job_kind) from unnest(v_kinds) k (job_kind);
  return v_count;
end
$$;

comment on function mdm._unpark_jobs(bigint[], text) is
  'Makes those of the jobs claimable that are parked for a limit of this scope, and returns how many. Private.';

-- p_kinds and p_tenant_ids are what the calling claim serves; see _next_of_key.
create or replace function mdm._wake_keys(p_job_ids bigint[], p_kinds text[], p_tenant_ids uuid[])
returns int
language plpgsql
as $$
declare
  v_ids bigint[];
begin
  select array_agg(n.id)
  into v_ids
  from (
    select j.tenant_id, j.lock_key, j.floors
    from mdm._keys_of_jobs(p_job_ids) j
    where case
      when j.floors is not null then true
      else exists (
        select
        -- Under the tenant policy only a plain value is an index condition.
        from (select mdm._key_limit(j.tenant_id, j.lock_key) offset 0) l (name)
        cross join lateral (
          select
          from mdm.aa_job w
          where w.limited_by = l.name
            and w.due_at is not null
            and w.claimed_at is null
            and w.completed_at is null
          order by w.priority, w.due_at
          limit 1) f)
    end
    offset 0) k
  cross join lateral unnest(mdm._next_of_key(k.tenant_id, k.lock_key,
    case when p_tenant_ids is null or k.tenant_id = any (p_tenant_ids) then p_kinds else '{}' end,
    (select mdm._strict_kinds()), k.floors)) n (id);
  return mdm._unpark_jobs(v_ids, 'key');
end
$$;

comment on function mdm._wake_keys(bigint[], text[], uuid[]) is
  'Wakes the jobs that are next for the lock keys of these jobs, and returns how many. Private.';

-- A waiting job may have lost its lock key meanwhile. It is woken too, so that a claim parks it for the key, but it
-- uses up no slot. The limits that have a free slot share c_most_jobs, because a removed limit can free millions of
-- jobs; later calls wake the rest.
create or replace function mdm._wake_tenants(p_job_ids bigint[])
returns int
language plpgsql
as $$
declare
  c_most_jobs constant int := least(2000, 1000 * date_part('epoch', mdm._statement_timeout()));
  c_least_share constant int := 8;
  v_ids bigint[];
begin
  select array_agg(w.id)
  into v_ids
  from (
    select s.name, s.free, greatest(c_most_jobs / count(*) over (), c_least_share)::int as share
    from mdm._free_tenant_slots(p_job_ids) s
    where s.free > 0) t
  left join lateral (
    select o.place::int
    from (select a.id, row_number() over () as place from mdm._waiting_jobs(t.name, t.share) a) o
    where t.free <= t.share
      and (select j.lock_key is null
          or j.id = any (mdm._next_of_key(j.tenant_id, j.lock_key, '{}', (select mdm._strict_kinds()),
            mdm._floors_of_limit(mdm._key_limit(j.tenant_id, j.lock_key))))
        from mdm.aa_job j
        where j.id = o.id)
    offset greatest(t.free - 1, 0)
    limit 1) last_to_run on true
  cross join lateral mdm._waiting_jobs(t.name, coalesce(last_to_run.place, t.share)) w;
  return mdm._unpark_jobs(v_ids, 'tenant');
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
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_limits record := mdm._limits_of_jobs(p_job_ids);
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
