-- Finds the job that blocks a lock key under strict_order, where jobs must run in the order of their IDs even if one
-- fails. Among the key's jobs whose kind has strict_order, the oldest that is pending, running or dead (in the dead
-- letter queue) is the "blocker". No job on the key with a higher ID may start, whatever its kind. _next_jobs_of_key
-- applies this rule.
--
-- These functions only read. The blocker is looked up each time and is never stored, so a new way to end a job needs no
-- code here, and turning the setting on also affects existing jobs.
--
-- Rejected: relying on the usual claim order to keep these jobs in sequence. That order goes by available_at, which
-- every retry and snooze changes.

-- Returns the kinds that have strict_order, or NULL if there are none.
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

-- Returns whether a job is dead and keeps the later jobs of its lock key waiting. Its kind must have strict_order.
-- A dead job blocks its key because an operator may still replay it. The exception is a dead job whose idempotency key
-- has since been used by a newer job: the dead job cannot be replayed, so nothing waits for it. Inlined.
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

-- Returns whether a job is the callback of a batch that still has pending or running jobs.
-- The "members" here are the jobs of a batch, for which the batch's callback waits (see waits/).
create or replace function mdm._has_unfinished_members(p_job_id bigint)
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  return exists (
    select
    from mdm.aa_job_wait w
    -- First try the member that resolve_waits last found unfinished, which usually still is. Then scan all members.
    cross join lateral (values (w.watched_place, w.watched_place), (1, w.size)) r (low, high)
    cross join lateral (
      select
      from mdm.aa_job_wait_item i
      where i.job_id = p_job_id and i.wait_no = 0 and i.place between r.low and r.high
        and (select j.completed_at is null from mdm._all_jobs j where j.id = i.child_id)
      limit 1) m
    where w.job_id = p_job_id and w.wait_no = 0 and w.state = 'open');
end
$$;

-- Returns whether a job can be the blocker of its lock key. The job must be pending, running or dead, and its kind must
-- have strict_order.
-- Every such job can block, with two exceptions. A dead job does not block if it cannot be replayed. A batch's callback
-- does not block while the batch has unfinished jobs. The callback has a lower ID than those jobs, so if they shared
-- its lock key, they would wait for the callback, and the callback for them, forever. A workflow that is waiting does
-- block, because it has already begun its work. Inlined.
create or replace function mdm._may_block(p_job mdm.aa_job)
returns boolean
language sql
stable
parallel safe
as $$
  select case
    when p_job.status = 'dlq' then mdm._is_dead_blocker(p_job)
    when mdm._may_be_waiting(p_job.available_at) and p_job.due_at is null
      then not mdm._has_unfinished_members(p_job.id)
    else true
  end;
$$;

-- Returns the blocker of a lock key (NULL if the key has none), and the blocker's due time if it is pending.
-- The function finds the oldest job that may block in each strict kind on the key, and takes the one with the lowest
-- ID. That costs one index probe for each such kind, however many jobs wait. p_kinds and p_first_ids are the result of
-- _kinds_of_key.
create or replace function mdm._first_strict_job(
  p_tenant_id uuid,
  p_lock_key text,
  p_kinds text[],
  p_first_ids bigint[],
  p_strict_kinds text[],
  out o_id bigint,
  out o_due_at timestamptz)
returns record
language plpgsql
stable
parallel safe
as $$
declare
  v_id bigint;
  v_due_at timestamptz;
begin
  for i in 1 .. coalesce(cardinality(p_kinds), 0) loop
    continue when p_kinds[i] <> all (p_strict_kinds);
    select j.id, case when (j.job).status = 'pending' then coalesce((j.job).due_at, (j.job).available_at) end
    into v_id, v_due_at
    from mdm._key_jobs_of_kind(p_tenant_id, p_lock_key, p_kinds[i], p_first_ids[i]) j
    where mdm._may_block(j.job)
    limit 1;
    if found and (o_id is null or v_id < o_id) then
      o_id := v_id;
      o_due_at := v_due_at;
    end if;
  end loop;
end
$$;

-- Returns the first p_limit (NULL = all) dead jobs of a kind with strict_order that block their lock key.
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

-- Counts the pending jobs that cannot start until a dead job is replayed, cancelled or discarded.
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
    cross join lateral mdm._kinds_of_key(b.tenant_id, b.lock_key,
      mdm._floors_of_limit(mdm._key_limit(b.tenant_id, b.lock_key))) k
    cross join lateral unnest(k.o_kinds) w (job_kind)
    cross join lateral mdm._key_jobs_of_kind(b.tenant_id, b.lock_key, w.job_kind, b.id + 1) j
    where (j.job).status = 'pending'
    group by b.tenant_id, w.job_kind;
end
$$;
