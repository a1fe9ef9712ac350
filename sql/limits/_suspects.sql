-- Spreads the starts of "suspects" over time, so that the next crash hits few of them. A suspect is a job that was
-- running in several crashes of a worker, and may have caused them. execution/_recovery.sql decides which jobs are
-- suspects.
--
-- A postponed suspect is stored like a job that waits for a limit: limited_by names a queue, and due_at keeps the job's
-- due time, and so its position among the jobs of its lock key. It takes no slot in the concurrency limits of its
-- tenant or kind. Its available_at is the end of the postponement, so claims find the job from then on even if nothing
-- wakes it. The periodic sweep (_sweep.sql) only sets available_at back to the due time. That gives the job its old
-- position in the claim order, or ends the postponement early. Writes aa_job.

-- Returns the limited_by of a job that is postponed after crashes.
-- Inlined.
create or replace function mdm._suspects_queue()
returns text
language sql
immutable
parallel safe
as $$
  select 'suspects'::text;
$$;

-- Returns the suspects that are postponed, or woken and not yet claimed.
-- Inlined. The ORDER BY makes the planner use ix_aa_job_waiting.
create or replace function mdm._queued_suspects()
returns table (id bigint, job_kind text, tenant_id uuid, available_at timestamptz)
language sql
stable
parallel safe
as $$
  select j.id, j.job_kind, j.tenant_id, j.available_at
  from mdm.aa_job j
  where j.limited_by = mdm._suspects_queue()
    and j.due_at is not null
    and j.claimed_at is null
    and j.completed_at is null
  order by j.priority, j.due_at
  offset 0;
$$;

-- Postpones those of these locked jobs that are pending and due. The first job in the array is postponed by
-- p_first_delay, and each further one by p_gap more.
create or replace function mdm._postpone_suspects(p_job_ids bigint[], p_first_delay interval, p_gap interval)
returns void
language plpgsql
as $$
declare
  c_now constant timestamptz := clock_timestamp();
begin
  update mdm.aa_job j
  set due_at = j.available_at,
    limited_by = mdm._suspects_queue(),
    available_at = c_now + p_first_delay + (array_position(p_job_ids, j.id) - 1) * p_gap
  where j.id = any (p_job_ids)
    and (j.status = 'pending' and j.available_at <= c_now) is true;  -- IS TRUE makes the planner use the primary key
end
$$;

-- Returns the running jobs of a worker that have been in several crashes.
create or replace function mdm._running_suspects(p_worker_id text)
returns setof mdm.aa_job
language plpgsql
stable
parallel safe
as $$
begin
  return query
    select j.*
    from mdm._kinds_with_claims() k
    cross join lateral mdm._claimed_jobs(k.job_kind) j
    where j.claimed_by = p_worker_id
      and j.recoveries > 1;
end
$$;

-- Wakes the postponed suspects that the calling claim may start, and returns how many.
-- These are the suspects of the claim's kinds and tenants whose postponement has ended. If the calling worker is not
-- running any suspect, it need not wait that long: the next suspect of each of its kinds is woken at once. So short
-- jobs are hardly delayed, and a worker that exits after an empty claim leaves no suspect behind.
create or replace function mdm._wake_suspects(p_worker_id text, p_kinds text[], p_tenant_ids uuid[])
returns int
language plpgsql
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set jit = off
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  v_count int;
begin
  with queued as materialized (
    select s.*
    from mdm._queued_suspects() s
    where s.job_kind = any (p_kinds)
      and (p_tenant_ids is null or s.tenant_id = any (p_tenant_ids)))
  update mdm.aa_job j
  set available_at = j.due_at
  where j.id = any (array(
    select w.id
    from mdm.aa_job w
    where w.id = any (array(
        select q.id from queued q where q.available_at <= c_now
        union all
        select (array_agg(q.id order by q.available_at))[1]
        from queued q
        where not exists (select from mdm._running_suspects(p_worker_id))
        group by q.job_kind))
      and (w.status = 'pending' and w.limited_by = mdm._suspects_queue() and w.available_at > w.due_at) is true
    for update skip locked));
  get diagnostics v_count = row_count;
  return v_count;
end
$$;
