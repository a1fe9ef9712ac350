-- Decides which jobs of a claim may run. Only claims lock the rows of aa_job_lock, and they never wait for one. Writes
-- aa_job, to park jobs, and aa_job_bucket.

-- Keeps two claims from taking the same slot. The locks are rows, because any login could take an advisory lock. Above
-- READ COMMITTED a claim would count running jobs in an old snapshot, so it gets no lock.
create or replace function mdm._try_lock_limits(p_lock_nos int[])
returns int[]
language plpgsql
as $$
declare
  v_locked int[];
begin
  if not mdm._is_read_committed() then
    return array[]::int[];
  end if;
  v_locked := array(select l.lock_no from mdm.aa_job_lock l where l.lock_no = any (p_lock_nos) for update skip locked);
  return v_locked;
end
$$;

comment on function mdm._try_lock_limits(int[]) is
  'Locks these rows of mdm.aa_job_lock until the transaction ends, and returns those that it got. Private.';

-- This comes before the kind's jobs are locked. Otherwise one claim could hold the most urgent job while another takes
-- the slot.
create or replace function mdm._try_lock_kind_capacity(p_job_kind text)
returns boolean
language plpgsql
as $$
declare
  v_locked int[];
begin
  v_locked := mdm._try_lock_limits(array[mdm._lock_no(mdm._kind_limit(p_job_kind))]);
  if v_locked = '{}' then
    return false;
  end if;
  -- A new statement, so that it sees what the previous holder of the lock has claimed.
  return not exists (
    select
    from mdm.aa_job_kind k
    where k.job_kind = p_job_kind
      and mdm._free_kind_slots(k) <= 0);
end
$$;

comment on function mdm._try_lock_kind_capacity(text) is
  'Locks the max_running and max_rate of a kind. Returns false if either is reached, or another claim has the lock. '
  'Private.';

-- A job that shares its key with no other job costs one index probe.
create or replace function mdm._admit_by_key(p_ids bigint[], p_kinds text[])
returns bigint[]
language plpgsql
as $$
declare
  v_parked bigint[];
begin
  with shared_key as materialized (
    select array_agg(j.id) as ids, mdm._next_of_key(j.tenant_id, j.lock_key, p_kinds) as next
    from mdm.aa_job j
    where j.id = any (p_ids)
      -- offset 0 keeps this a probe for each job instead of a join with all keys.
      and (exists (select from mdm._line_of_key(j.tenant_id, j.lock_key) o where o.id <> j.id offset 0)
        or j.lock_key = any (array(select h.lock_key from mdm.aa_job_hold h where h.lock_key is not null)))
    group by j.tenant_id, j.lock_key)
  select array_agg(j.id)
  into v_parked
  from shared_key k
  cross join lateral unnest(k.ids) j (id)
  -- The jobs before the last are of kinds that nobody serves.
  where j.id is distinct from k.next[cardinality(k.next)];

  perform mdm._park_jobs(v_parked, 'key');
  return mdm._array_except(p_ids, v_parked);
end
$$;

comment on function mdm._admit_by_key(bigint[], text[]) is
  'Keeps the locked jobs that are next for a free lock key, or have none, and parks the others. Private.';

-- The free slots go to the first jobs in claim order, whether they are in this batch or already waiting.
create or replace function mdm._admit_by_tenant(p_ids bigint[])
returns bigint[]
language plpgsql
as $$
declare
  v_limited bigint[];
  v_next bigint[];
  v_parked bigint[];
begin
  with slots as materialized (
    select t.name, t.free, t.ids
    from mdm._free_tenant_slots(p_ids) t)
  select array(select unnest(t.ids) from slots t), array_agg(n.id)
  into v_limited, v_next
  from slots s
  cross join lateral (
    select w.id, w.priority, w.due_at
    from mdm._waiting_jobs(s.name, s.free) w
    union
    select j.id, j.priority, coalesce(j.due_at, j.available_at)
    from mdm.aa_job j
    where j.id = any (s.ids)
    order by priority, due_at, id
    limit s.free) n;

  v_parked := mdm._array_except(v_limited, v_next);
  perform mdm._park_jobs(v_parked, 'tenant');
  return mdm._array_except(p_ids, v_parked);
end
$$;

comment on function mdm._admit_by_tenant(bigint[]) is
  'Keeps the locked jobs that get a slot of their tenant limit, or have none, and parks the others. Private.';

-- The claim has locked the kinds with max_running or max_rate. The jobs that do not fit stay pending, and are not
-- parked. A running job does not count against a rate, so a rate alone gives it no limit name.
create or replace function mdm._admit_by_kind(
  p_ids bigint[],
  p_limit int,
  p_kinds text[],
  out o_ids bigint[],
  out o_limits jsonb)
returns record
language plpgsql
stable
parallel safe
as $$
begin
  with kind as materialized (
    select k.job_kind, k as settings, mdm._free_kind_slots(k) as free
    from mdm.aa_job_kind k
    where k.job_kind = any (p_kinds)
      and (k.limited or mdm._has_rate(k))),
  ranked as (
    select j.id, j.priority, coalesce(j.due_at, j.available_at) as due_at, k.free,
      row_number() over (partition by j.job_kind order by j.priority, coalesce(j.due_at, j.available_at), j.id) as rank,
      case
        when mdm._tenant_max_running(k.settings, j.tenant_id, j.limited_by) < mdm._unlimited()
          or (mdm._limit_scope(j.limited_by) = 'tenant' and (k.settings).max_rate_per_tenant is null)
          then mdm._tenant_limit(j.tenant_id, j.job_kind)
        when (k.settings).max_running is not null then mdm._kind_limit(j.job_kind)
      end as limited_by
    from mdm.aa_job j
    left join kind k on k.job_kind = j.job_kind
    where j.id = any (p_ids))
  select coalesce(array_agg(a.id), '{}'), jsonb_object_agg(a.id, a.limited_by)
  into o_ids, o_limits
  from (
    select r.id, r.limited_by
    from ranked r
    where r.free is null
      or r.rank <= r.free
    order by r.priority, r.due_at, r.id
    limit p_limit) a;
end
$$;

comment on function mdm._admit_by_kind(bigint[], int, text[]) is
  'The first p_limit of these jobs that fit their kind''s max_running and max_rate, and as {id: name} the tenant or '
  'kind limit that each counts against. Private.';

-- The shortcut for a rate that is not reached, which would otherwise double the cost of a claim. The jobs are of one
-- kind and have no lock key, and the claim has locked the kind's max_rate.
create or replace function mdm._try_admit_all(p_job_kind text, p_ids bigint[])
returns boolean
language plpgsql
as $$
declare
  v_kind mdm.aa_job_kind := (select k from mdm.aa_job_kind k where k.job_kind = p_job_kind);
  v_tenant_ids uuid[];
  v_counts bigint[];
  v_lock_nos int[];
  v_has_waited boolean;
  v_locked int[];
begin
  if v_kind.limited or (mdm._bucket(v_kind, 'kind', null)).o_available < cardinality(p_ids) then
    return false;
  end if;
  if v_kind.max_rate_per_tenant is null then
    perform mdm._take_from_bucket(v_kind, 'kind', null, p_ids);
    return true;
  end if;

  select array_agg(t.tenant_id), array_agg(t.jobs), array_agg(mdm._lock_no(mdm._tenant_limit(t.tenant_id, p_job_kind))),
    bool_or(t.has_waited)
  into v_tenant_ids, v_counts, v_lock_nos, v_has_waited
  from (
    select j.tenant_id, count(*) as jobs, count(j.due_at) > 0 as has_waited
    from mdm.aa_job j
    where j.id = any (p_ids)
    group by j.tenant_id) t;
  if v_has_waited then
    return false;
  end if;
  v_locked := mdm._try_lock_limits(v_lock_nos);
  if not v_lock_nos <@ v_locked or exists (
    select
    from unnest(v_tenant_ids, v_counts) t (tenant_id, jobs)
    where (mdm._bucket(v_kind, 'tenant', t.tenant_id)).o_available < t.jobs
      or exists (select from mdm._waiting_jobs(mdm._tenant_limit(t.tenant_id, p_job_kind), 1)))
  then
    return false;
  end if;
  perform mdm._take_tokens(p_ids, p_ids);
  return true;
end
$$;

comment on function mdm._try_admit_all(text, bigint[]) is
  'Takes tokens for all these locked jobs if their kind has only rates, and no job has to wait for them. Otherwise it '
  'takes none, and returns false. Private.';

create or replace function mdm._admit_jobs(
  p_ids bigint[],
  p_limit int,
  p_kinds text[],
  out o_ids bigint[],
  out o_limits jsonb)
returns record
language plpgsql
as $$
declare
  v_limits record := mdm._limits_of_batch(p_ids);
  v_locked int[];
  v_checked bigint[];
  v_next bigint[];
  v_fitting record;
begin
  o_ids := p_ids;
  if v_limits.o_ids is not null then
    v_locked := mdm._try_lock_limits(v_limits.o_lock_nos);
    -- A job whose key or limit another claim has locked stays as it is.
    o_ids := mdm._array_except(o_ids, array(
      select l.id
      from unnest(v_limits.o_ids, v_limits.o_lock_nos) l (id, lock_no)
      where l.lock_no not in (select unnest(v_locked))));
  end if;
  v_checked := o_ids;
  if v_limits.o_has_lock_key then
    o_ids := mdm._admit_by_key(o_ids, p_kinds);
  end if;
  if v_limits.o_has_tenant_limit then
    v_next := mdm._admit_by_tenant(o_ids);
    if v_limits.o_has_rate and cardinality(v_next) < cardinality(o_ids) then
      perform mdm._park_backlogs(mdm._array_except(o_ids, v_next), v_next);
    end if;
    o_ids := v_next;
  end if;
  if v_limits.o_has_tenant_limit
    or v_limits.o_capped_kinds is not null
    or v_limits.o_has_rate
    or cardinality(o_ids) > p_limit
  then
    v_fitting := mdm._admit_by_kind(o_ids, p_limit, p_kinds);
    o_ids := v_fitting.o_ids;
    o_limits := v_fitting.o_limits;
  end if;
  if v_limits.o_has_rate then
    perform mdm._take_tokens(v_checked, o_ids);
  end if;
end
$$;

comment on function mdm._admit_jobs(bigint[], int, text[]) is
  'Filters locked jobs by lock key, tenant limit and kind limit, and takes their tokens. Returns at most p_limit, and '
  'as {id: name} the tenant or kind limit that each counts against. Private.';
