-- Parks and wakes jobs. A job that must wait for its lock key or tenant limit is "parked", so that claims do not read
-- it again and again: available_at becomes infinity, due_at keeps its due time, and limited_by names what it waits for.
-- The jobs that wait under one such name are that limit's "queue".
--
-- Waking a job restores available_at, which only lets claims find the job again. The claim still checks the job's
-- limits, so waking too many jobs is safe. Waking skips locked jobs and never waits, so it can miss a job. Two
-- mechanisms make up for that. A "request" is a row that asks a later claim to check one limit again
-- (_wake_up_requests.sql). The "sweep" periodically checks all limits, and finds the jobs for which there is no request
-- (_sweep.sql). Writes aa_job and aa_job_wake_up.

-- Requests wake-ups for the lock keys and tenant limits of these jobs, so that a claim checks those limits after this
-- transaction has committed.
-- Any change to a job that can make another job the next on a lock key or tenant limit must call this function, while
-- the changed job still has that key. The function takes no lock. A job needs no request if it has no lock key and has
-- neither waited nor run under a limit. If the job's kind has joined a shared limit, the tenant has a queue in each
-- kind of that limit, and each of those queues gets a request.
create or replace function mdm._request_wake_ups(p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  insert into mdm.aa_job_wake_up (name, tenant_id)
  select distinct l.name, j.tenant_id
  from mdm.aa_job j
  cross join lateral (
    select mdm._key_limit(j.tenant_id, j.lock_key)
    union all
    select mdm._tenant_limit(j.tenant_id,
      unnest(case when k.shared_limit is null then array[k.job_kind] else mdm._members_of(k.shared_limit) end))
    from mdm.aa_job_kind k
    where k.job_kind = j.job_kind
      and mdm._tenant_max_running(k, j.tenant_id, j.limited_by) is not null
    offset 0) l (name)
  where j.id = any (p_job_ids)
    and coalesce(j.lock_key, j.limited_by) is not null  -- COALESCE makes the planner use the primary key
    and l.name is not null;
end
$$;

-- Parks locked jobs behind their lock key (p_scope key) or tenant limit (p_scope tenant).
-- Parking leaves a request for a wake-up, for two reasons. The job that blocks the parked one may be ending right now,
-- in a transaction that cannot see the parking. And a job that was woken for a free slot of its tenant, but is now
-- parked again, may leave that slot to another job. The jobs in p_settled_ids need no request: see _lock_jobs_ahead.
create or replace function mdm._park_jobs(p_ids bigint[], p_scope text, p_settled_ids bigint[] default null)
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
    perform mdm._request_wake_ups(mdm._array_except(p_ids, p_settled_ids));
  end if;
end
$$;

-- Parks more jobs of the tenants whose jobs a claim has just parked for a tenant limit (p_parked_ids). Parks at most
-- p_limit jobs, and returns how many.
-- These are the tenant's later due jobs of the same kind and priority, which cannot get a slot either. Jobs with a lock
-- key are left to _admit_jobs, because they may have to wait for the key instead.
--
-- The function is a shortcut for fair kinds, in which the tenants take turns. A tenant there may get only one job per
-- turn. Without the shortcut, its backlog would be parked one job at a time, and in every round of the claim one of
-- those jobs would take up a position in the batch that another tenant could use.
--
-- If the kind has joined a shared limit and has neither a concurrency limit nor a max_rate_per_tenant of its own, the
-- shared limit is taken to be the one that is full, although the cause may also be the tenant's own rate for the kind.
-- The tenant's later jobs in the other kinds of that shared limit are then parked too, if the claim serves those kinds.
-- In those other kinds, jobs that the claim has admitted, or that have been woken, are left alone.
create or replace function mdm._park_jobs_behind(
  p_parked_ids bigint[],
  p_admitted_ids bigint[],
  p_kinds text[],
  p_limit int,
  p_now timestamptz)
returns int
language plpgsql
as $$
declare
  v_ids bigint[];
begin
  select array_agg(distinct b.id) filter (where b.lock_key is null)
  into v_ids
  from (
    select n.id, n.lock_key
    from (
      select distinct on (j.tenant_id, j.job_kind, j.priority) j.tenant_id, j.job_kind, j.priority, j.due_at, j.id
      from mdm.aa_job j
      where j.id = any (p_parked_ids)
        and mdm._limit_scope(j.limited_by) = 'tenant'
      order by j.tenant_id, j.job_kind, j.priority, j.due_at desc, j.id desc) p
    cross join lateral unnest(coalesce((
      select mdm._members_of(k.shared_limit)
      from mdm.aa_job_kind k
      where k.job_kind = p.job_kind
        and (k.shared_limit is not null and not k.limited and k.max_rate_per_tenant is null) is true),
      array[p.job_kind])) m (job_kind)
    cross join lateral (
      select j.id, j.lock_key
      from mdm.aa_job j
      where m.job_kind = any (p_kinds)
        and j.status = 'pending'
        and j.tenant_id is not null
        and j.tenant_id = any (array[p.tenant_id])
        and j.job_kind = m.job_kind
        and j.priority = p.priority
        and j.available_at between p.due_at and p_now
        and (j.available_at > p.due_at or j.id > p.id)
        and (m.job_kind = p.job_kind or (j.due_at is null and j.id <> all (p_admitted_ids)))
      order by j.tenant_id, j.available_at, j.id
      for update skip locked) n
    limit p_limit) b;
  perform mdm._park_jobs(v_ids, 'tenant');
  return coalesce(cardinality(v_ids), 0);
end
$$;

-- Wakes the jobs in p_ids that are parked for a limit of this scope, notifies idle runners, and returns how many jobs
-- it woke. Skips locked jobs.
-- Each job gets its original due time back, and so its position among the jobs of all kinds. due_at and limited_by stay
-- set, so the job also keeps its position in the limit's queue until it is claimed.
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
        and (w.available_at = mdm._parked()) is true  -- IS TRUE makes the planner use the primary key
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

-- Returns the jobs that may take the lock keys of these jobs next, or NULL if there are none.
-- _next_jobs_of_key names the jobs for each key. A key that no job waits for is ruled out first, with one index lookup.
-- That lookup is omitted for a key with floors, which are starting points that let a scan skip dead index entries (see
-- floors/_floors.sql). Such a key has many dead entries, and the lookup would read them all. p_kinds and p_tenant_ids
-- are what the calling claim serves; see _is_kind_served.
create or replace function mdm._next_for_keys(p_job_ids bigint[], p_kinds text[], p_tenant_ids uuid[])
returns bigint[]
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
        -- Compute the name first: under row-level security, this expression would not be used as an index condition.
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
  cross join lateral unnest((mdm._next_jobs_of_key(k.tenant_id, k.lock_key,
    p_kinds => case when p_tenant_ids is null or k.tenant_id = any (p_tenant_ids) then p_kinds else '{}' end,
    p_rules => (select mdm._current_key_rules()), p_floors => k.floors)).o_ids) n (id);
  return v_ids;
end
$$;

-- Wakes the jobs that are next for the lock keys of these jobs, and returns how many.
create or replace function mdm._wake_keys(p_job_ids bigint[], p_kinds text[], p_tenant_ids uuid[])
returns int
language plpgsql
as $$
begin
  return mdm._unpark_jobs(mdm._next_for_keys(p_job_ids, p_kinds, p_tenant_ids), 'key');
end
$$;

-- Returns a waiting job for each free slot in the tenant limits of these jobs, or NULL if there is none.
-- For a tenant limit with n free slots, the result has the waiting jobs in claim order, up to the nth that can really
-- run (last_to_run). A job cannot run if other jobs have filled its lock key while it waited. Such a job does not count
-- towards n, but it is listed and woken too, so that a claim parks it for the key instead.
--
-- Removing a limit can free millions of jobs. So one call lists about c_most_jobs at most, divided equally among the
-- limits that have a free slot, and the rest are woken later.
--
-- Under a shared limit, several kinds compete for a tenant's slots, and _draw_members chooses among their jobs. p_kinds
-- and p_is_sweep are only passed on to that function.
create or replace function mdm._next_for_tenants(p_job_ids bigint[], p_kinds text[], p_is_sweep boolean)
returns bigint[]
language plpgsql
as $$
declare
  c_most_jobs constant int := least(2000, 1000 * date_part('epoch', mdm._statement_timeout()));
  c_least_share constant int := 8;
  v_ids bigint[];
  v_shared_ids bigint[];
  v_shared_frees int[];
begin
  select array_agg(w.id) filter (where t.shared_free is null), array_agg(w.id) filter (where t.shared_free is not null),
    array_agg(t.shared_free) filter (where t.shared_free is not null)
  into v_ids, v_shared_ids, v_shared_frees
  from (
    select s.name, s.free, s.shared_free, greatest(c_most_jobs / count(*) over (), c_least_share)::int as share
    from mdm._free_slots_of_queues(p_job_ids) s
    where s.free > 0) t
  left join lateral (
    select o.ids
    from (
      select a.id, array_agg(a.id) over (rows unbounded preceding) as ids from mdm._waiting_jobs(t.name, t.share) a) o
    where t.free <= t.share
      and (select j.lock_key is null
          or j.id = any ((mdm._next_jobs_of_key(j.tenant_id, j.lock_key, p_kinds => '{}',
            p_rules => (select mdm._current_key_rules()),
            p_floors => mdm._floors_of_limit(mdm._key_limit(j.tenant_id, j.lock_key)))).o_ids)
        from mdm.aa_job j
        where j.id = o.id)
    offset greatest(t.free - 1, 0)
    limit 1) last_to_run on true
  cross join lateral unnest(coalesce(last_to_run.ids, array(select a.id from mdm._waiting_jobs(t.name, t.share) a)))
    w (id);
  if v_shared_ids is not null then
    v_ids := v_ids || mdm._draw_members(v_shared_ids, v_shared_frees, p_kinds, p_is_sweep);
  end if;
  return v_ids;
end
$$;

-- Wakes a waiting job for each free slot in the tenant limits of these jobs, and returns how many.
create or replace function mdm._wake_tenants(p_job_ids bigint[], p_kinds text[], p_is_sweep boolean)
returns int
language plpgsql
as $$
begin
  return mdm._unpark_jobs(mdm._next_for_tenants(p_job_ids, p_kinds, p_is_sweep), 'tenant');
end
$$;

-- Wakes the jobs that are next for the lock keys and limits of these jobs, whose attempts have just ended.
-- The keys and slots are thus passed on in the transaction that frees them. This function does not lock the limits, so
-- it blocks no claim and no other completion. The price is that it can miss a job that a claim is parking at the same
-- moment, so it also leaves a request for a later claim to check those limits again.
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
  v_limits record := mdm._limits_to_lock(p_job_ids);
begin
  if v_limits.o_capped_kinds is not null then
    -- A kind's max_running parks no jobs, because claims just skip a full kind. So it is enough to notify the runners.
    perform mdm._notify_runners(k.job_kind) from unnest(v_limits.o_capped_kinds) k (job_kind);
  end if;
  if v_limits.o_shared_limits is not null then
    perform mdm._notify_runners(k.job_kind)
    from mdm.aa_job_shared_limit s
    cross join lateral unnest(mdm._members_of(s.name)) k (job_kind)
    where s.name = any (v_limits.o_shared_limits)
      and s.max_running is not null;
  end if;
  if v_limits.o_ids is not null then
    perform mdm._request_wake_ups(p_job_ids);
  end if;
  if not mdm._is_read_committed() then
    return;
  end if;
  if v_limits.o_has_lock_key then
    perform mdm._wake_keys(p_job_ids, '{}', null);
  end if;
  if v_limits.o_has_tenant_limit then
    perform mdm._wake_tenants(
      p_job_ids || case when v_limits.o_shared_limits is not null then mdm._first_waiters_of_members(p_job_ids) end,
      p_kinds => '{}', p_is_sweep => false);
  end if;
end
$$;
