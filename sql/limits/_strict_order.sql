-- The order of a lock key that has jobs of a kind with strict_order. The oldest of those that is pending, running or
-- dead is the key's "blocker": no job with a higher id may start, whatever its kind. These functions only read. Nothing
-- records who blocks a key, so a new way to end a job needs no code here, and the setting applies to existing jobs.
--
-- Rejected: the claim order cannot serve, because every retry and snooze changes available_at.

create or replace function mdm._strict_kinds()
returns text[]
language plpgsql
stable
parallel safe
as $$
begin
  return (select array_agg(k.job_kind) from mdm.aa_job_kind k where k.strict_order);
end
$$;

comment on function mdm._strict_kinds() is 'The kinds with strict_order; NULL = none. Private.';

-- A job whose idempotency key has a newer generation cannot be replayed, so nothing waits for it. Inlined.
create or replace function mdm._is_dead_blocker(p_job mdm.aa_job)
returns boolean
language sql
stable
parallel safe
as $$
  select p_job.status = 'dlq'
    and p_job.lock_key is not null
    and (p_job.idempotency_key is null
      or (mdm._newest_of_key(p_job.tenant_id, p_job.job_kind, p_job.idempotency_key)).o_key_no = p_job.key_no);
$$;

comment on function mdm._is_dead_blocker(mdm.aa_job) is
  'Whether this job of a kind with strict_order is dead, and keeps the later jobs of its lock key waiting. Private.';

-- A batch's callback is older than its members, so it would wait for them forever if it blocked their key. Callers
-- order by job_kind and id: with id alone, the planner could walk the primary key. Inlined.
create or replace function mdm._line_of_key(p_tenant_id uuid, p_lock_key text)
returns table (id bigint, job_kind text, is_pending boolean, is_parked boolean, due_at timestamptz, may_block boolean)
language sql
stable
parallel safe
as $$
  select j.id, j.job_kind, j.status = 'pending', j.available_at = mdm._parked(), coalesce(j.due_at, j.available_at),
    case
      when j.status = 'dlq' then mdm._is_dead_blocker(j)
      when mdm._may_be_callback(coalesce(j.due_at, j.available_at)) then not mdm._waits_for_batch(j.id)
      else true
    end
  from mdm.aa_job j
  where j.lock_key = p_lock_key
    and mdm._tenant_or_nil(j.tenant_id) = mdm._tenant_or_nil(p_tenant_id)
    and j.status in ('pending', 'running', 'dlq');
$$;

comment on function mdm._line_of_key(uuid, text) is
  'The pending, running and dead jobs of a tenant with this lock key. Private.';

-- One probe for each kind of the key, however many jobs wait. Inlined, because a sweep asks for every key.
create or replace function mdm._blocker_of_key(p_tenant_id uuid, p_lock_key text, p_strict_kinds text[])
returns table (id bigint, is_oldest boolean, is_parked boolean)
language sql
stable
parallel safe
as $$
  with recursive oldest_of_kind as (
    select null::bigint as id, '' as job_kind, false as is_parked
    union all
    select n.id, n.job_kind, n.is_parked
    from oldest_of_kind o
    cross join lateral (
      select j.id, j.job_kind, j.is_parked
      from mdm._line_of_key(p_tenant_id, p_lock_key) j
      where j.job_kind > o.job_kind
        and (j.job_kind <> all (p_strict_kinds) or j.may_block)
      order by j.job_kind, j.id
      limit 1) n)
  select b.id, b.id = b.oldest_id, (b.id = any (b.parked_ids)) is true
  from (
    select min(o.id) filter (where o.job_kind = any (p_strict_kinds)) as id, min(o.id) as oldest_id,
      array_agg(o.id) filter (where o.is_parked) as parked_ids
    from oldest_of_kind o) b
  where b.id is not null;
$$;

comment on function mdm._blocker_of_key(uuid, text, text[]) is
  'The job that keeps the later jobs of a lock key waiting, whether the key has no older job, and whether the job is '
  'parked. No row if the key has no such job. Private.';

-- The jobs before the blocker are of other kinds, and lose their turn while they are not due, as on any key. The last
-- condition of the probe ends it at the first job behind the blocker.
create or replace function mdm._due_up_to_blocker(
  p_tenant_id uuid,
  p_lock_key text,
  p_blocker_id bigint,
  p_now timestamptz,
  out o_ids bigint[],
  out o_kinds text[])
returns record
language plpgsql
stable
parallel safe
as $$
begin
  with recursive first_of_kind as (
    select null::bigint as id, '' as job_kind, false as is_due
    union all
    select n.id, n.job_kind, n.is_due
    from first_of_kind f
    cross join lateral (
      select j.id, j.job_kind, j.is_pending and j.due_at <= p_now as is_due
      from mdm._line_of_key(p_tenant_id, p_lock_key) j
      where j.job_kind > f.job_kind
        and ((j.is_pending and j.due_at <= p_now) or j.id >= p_blocker_id)
      order by j.job_kind, j.id
      limit 1) n)
  select coalesce(array_agg(f.id order by f.id), '{}'), array_agg(f.job_kind order by f.id)
  into o_ids, o_kinds
  from first_of_kind f
  where f.is_due
    and f.id <= p_blocker_id;
end
$$;

comment on function mdm._due_up_to_blocker(uuid, text, bigint, timestamptz) is
  'The oldest due job of each kind of a lock key, up to and including its blocker, in the order of id. Private.';

create or replace function mdm._dead_blockers(p_job_kind text, p_limit int)
returns table (id bigint, tenant_id uuid, lock_key text)
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  return query
    select j.id, j.tenant_id, j.lock_key
    from mdm.aa_job j
    where j.status in ('dlq', 'failed')
      and j.job_kind = p_job_kind
      -- IS TRUE hides the condition from the planner, which would otherwise consider ix_aa_job_key_order.
      and mdm._is_dead_blocker(j) is true
    order by j.completed_at
    limit p_limit;
end
$$;

comment on function mdm._dead_blockers(text, int) is
  'The first p_limit (NULL = all) dead jobs of a kind with strict_order that block their lock key. Private.';

create or replace function mdm._count_blocked_jobs()
returns table (tenant_id uuid, job_kind text, jobs bigint)
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  return query
    select b.tenant_id, w.job_kind, count(*)
    from (
      select d.tenant_id, d.lock_key, min(d.id) as id
      from unnest(mdm._strict_kinds()) k (job_kind)
      cross join lateral mdm._dead_blockers(k.job_kind, null) d
      group by d.tenant_id, d.lock_key) b
    cross join lateral (
      select j.id, j.job_kind, j.is_pending
      from mdm._line_of_key(b.tenant_id, b.lock_key) j
      offset 0) w
    where w.is_pending
      and w.id > b.id
    group by b.tenant_id, w.job_kind;
end
$$;

comment on function mdm._count_blocked_jobs() is
  'Counts the pending jobs that cannot start until a dead job is replayed, cancelled or discarded. Private.';
