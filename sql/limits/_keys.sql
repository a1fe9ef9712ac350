-- Answers two questions about a lock key: which job has it now, and which job may take it next. Only one job of a
-- tenant can run with a given key, whatever its kind. Start reading at _next_of_key, the last function, which both
-- claims and wake-ups rely on. These functions only read.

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

-- Inlined.
create or replace function mdm._holders_of_key(p_tenant_id uuid, p_lock_key text, p_since timestamptz)
returns table (id bigint)
language sql
stable
parallel safe
as $$
  select j.id from mdm._key_jobs_by_time(p_tenant_id, p_lock_key) j where j.claimed_at >= p_since
  union all
  select h.id from mdm._holds_of_key(p_tenant_id, p_lock_key) h;
$$;

comment on function mdm._holders_of_key(uuid, text, timestamptz) is
  'The jobs that run with a lock key or have a hold on it. None was claimed before p_since. Private.';

-- Groups jobs by tenant and lock key, and adds each key's floors, or NULL if it has none. A key has floors because it
-- has many dead index entries, so callers must use them in any scan of that key. Inlined.
create or replace function mdm._keys_of_jobs(p_ids bigint[])
returns table (tenant_id uuid, lock_key text, ids bigint[], floors mdm._floor[])
language sql
stable
parallel safe
as $$
  select j.tenant_id, j.lock_key, array_agg(j.id), case
      when (select (mdm._current_horizon()).is_held)
        then mdm._floors_of(mdm._key_limit(j.tenant_id, j.lock_key), (select mdm._current_horizon()))
    end
  from mdm.aa_job j
  where j.id = any (p_ids)
    and (j.lock_key is not null) is true  -- IS TRUE keeps the planner to the primary key
  group by j.tenant_id, j.lock_key
  offset 0;
$$;

comment on function mdm._keys_of_jobs(bigint[]) is 'The lock keys of these jobs, with their jobs and floors. Private.';

create or replace function mdm._first_due_by_time(
  p_tenant_id uuid,
  p_lock_key text,
  p_job_kind text,
  p_floors mdm._floor[],
  p_now timestamptz)
returns bigint
language plpgsql
stable
parallel safe
as $$
declare
  v_id bigint;
begin
  select n.id
  into v_id
  from mdm._split_at_floors(p_floors, p_job_kind) s
  cross join lateral (
    select j.id
    from mdm._key_jobs_by_time(p_tenant_id, p_lock_key) j
    where j.claimed_at is null
      and j.job_kind = p_job_kind
      and (j.priority, j.due_at) >= (s.priority, s.since)
      and j.priority < s.before_priority
      and j.due_at <= p_now
    order by j.tenant, j.claimed_at, j.priority, j.due_at, j.id
    limit 1) n
  limit 1;
  return v_id;
end
$$;

comment on function mdm._first_due_by_time(uuid, text, text, mdm._floor[], timestamptz) is
  'The first due job of one kind on a lock key, in claim order; NULL = none. Private.';

-- Reads the kind's jobs in the order of ID, and stops at the first that is due or has reached p_last_id. Stopping there
-- keeps the scan from reading all the jobs behind the blocker.
create or replace function mdm._first_due_by_id(
  p_tenant_id uuid,
  p_lock_key text,
  p_job_kind text,
  p_first_id bigint,
  p_last_id bigint,
  p_now timestamptz)
returns bigint
language plpgsql
stable
parallel safe
as $$
declare
  v_id bigint;
begin
  select case when j.is_due and j.id <= p_last_id then j.id end
  into v_id
  from (
    select k.id, (k.job).status = 'pending' and coalesce((k.job).due_at, (k.job).available_at) <= p_now as is_due
    from mdm._key_jobs_of_kind(p_tenant_id, p_lock_key, p_job_kind, p_first_id) k) j
  where j.is_due
    or j.id >= p_last_id
  limit 1;
  return v_id;
end
$$;

comment on function mdm._first_due_by_id(uuid, text, text, bigint, bigint, timestamptz) is
  'The due job of one kind on a lock key with the lowest ID in a range; NULL = none. Private.';

-- Finds the job that may take a lock key next:
--   1. If a running job or a hold has the key, there is none.
--   2. Find each kind's candidate, which is normally its first due job in claim order. If the key has a blocker (see
--      _strict_order.sql), the order is that of the IDs instead, and ends at the blocker. The candidates are then the
--      blocker, if it is pending and due, and each other kind's first due job before it. Those other kinds are not
--      strict, so their jobs are skipped while they are not due, as on any key.
--   3. Sort the candidates, and return them up to the first whose kind is "served": not paused, and either in p_kinds
--      or handled by a live runner. p_kinds are the kinds of the calling claim, whose worker may not be registered.
--
-- So the result is usually one job. It has more when the first candidates are of kinds that are paused or have no
-- runner, which must not block the key. A wake-up wakes all jobs in the result, but a claim may start only the last.
create or replace function mdm._next_of_key(
  p_tenant_id uuid,
  p_lock_key text,
  p_kinds text[],
  p_strict_kinds text[],
  p_floors mdm._floor[])
returns bigint[]
language plpgsql
stable
parallel safe
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  c_running_since constant timestamptz := mdm._floor_since(p_floors, null);
  v_line record;
  v_blocker record;
  v_blocker_id bigint;
  v_ids bigint[] := array[]::bigint[];
  v_first record;
  v_next_ids bigint[];
begin
  if exists (select from mdm._holders_of_key(p_tenant_id, p_lock_key, c_running_since)) then
    return v_ids;
  end if;

  v_line := mdm._kinds_of_key(p_tenant_id, p_lock_key, p_floors);
  if v_line.o_kinds && p_strict_kinds then
    v_blocker := mdm._first_strict_job(p_tenant_id, p_lock_key, v_line.o_kinds, v_line.o_first_ids, p_strict_kinds);
    v_blocker_id := v_blocker.o_id;
    v_ids := array[case when v_blocker.o_due_at <= c_now then v_blocker_id end];
  end if;
  for i in 1 .. coalesce(cardinality(v_line.o_kinds), 0) loop
    continue when v_line.o_kinds[i] = any (p_strict_kinds);
    v_ids := v_ids || case
      when v_blocker_id is null then mdm._first_due_by_time(p_tenant_id, p_lock_key, v_line.o_kinds[i], p_floors, c_now)
      else mdm._first_due_by_id(p_tenant_id, p_lock_key, v_line.o_kinds[i], v_line.o_first_ids[i], v_blocker_id, c_now)
    end;
  end loop;
  v_ids := array_remove(v_ids, null);
  if cardinality(v_ids) <= 1 then
    return v_ids;
  end if;

  for v_first in
    select j.id, j.job_kind
    from mdm._all_jobs j
    where j.id = any (v_ids)
    order by case when v_blocker_id is not null then j.id end, j.priority, coalesce(j.due_at, j.available_at), j.id
  loop
    v_next_ids := v_next_ids || v_first.id;
    continue when exists (select from mdm.aa_job_kind k where k.job_kind = v_first.job_kind and k.paused_until > c_now);
    exit when v_first.job_kind = any (p_kinds);
    exit when exists (
      select
      from mdm._live_runners() r
      where v_first.job_kind = any (r.kinds)
        and (r.tenant_ids is null or p_tenant_id = any (r.tenant_ids)));
  end loop;
  return v_next_ids;
end
$$;

comment on function mdm._next_of_key(uuid, text, text[], text[], mdm._floor[]) is
  'The jobs that may take a lock key next, in order; empty while the key is held or blocked. p_strict_kinds is '
  '_strict_kinds(), and p_floors are the key''s, read in the same snapshot. Private.';
