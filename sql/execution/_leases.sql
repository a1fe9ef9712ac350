-- Checks a worker's lease on a job, and locks the job for that worker. A lease is the right to end one attempt. Each
-- claim gives the job a new lease_no, which the worker passes to every later call.

-- Returns the first key of the advisory lock that marks the purge of a tenant.
-- A transaction that has purged a tenant holds this advisory lock in shared mode. From the lock, _raise_lease_lost can
-- tell that a job has deleted itself by purging its own tenant. A session setting could not carry that fact, because a
-- worker resets the settings before it completes a job. Any login can take the lock, but that does no harm, because it
-- only changes the wording of an error.
create or replace function mdm._purge_lock_class()
returns int
language sql
immutable
parallel safe
as $$
  select 1835298160;  -- mdmp in ASCII
$$;

-- Raises MJ001 for a lost lease.
-- The detail of the error says what happened: "gone", "recovered", "claimed again", "stopped", "already ended by this
-- lease" or "purged by this transaction".
create or replace function mdm._raise_lease_lost(p_job_id bigint, p_lease_no bigint)
returns void
language plpgsql
as $$
declare
  v_state text := mdm.lease_state(p_job_id, p_lease_no);
begin
  if v_state = 'gone' and exists (
    select
    from pg_catalog.pg_locks l
    where l.locktype = 'advisory' and l.pid = pg_backend_pid() and l.classid = mdm._purge_lock_class())
  then
    raise exception using errcode = 'MJ001',
      message = format('job %s has purged its own tenant, so it cannot commit: enqueue it without a tenant, '
        'and pass the tenant as an argument', p_job_id),
      detail = 'purged by this transaction',
      hint = 'Roll back, and fail the job without a retry. The purge is then undone.';
  end if;
  raise exception using errcode = 'MJ001', message = format('lease lost on job %s', coalesce(p_job_id::text, 'NULL')),
    detail = case
      when v_state in ('gone', 'recovered', 'claimed again', 'stopped') then v_state
      else 'already ended by this lease'
    end,
    hint = 'Roll back and do not repeat the call: this worker no longer holds the job.';
end
$$;

-- Raises MJ001 unless the job is running under this lease. Unlike check_lease, it takes no lock.
-- It is for calls that only read. The handler may keep their transaction open for a long time, and a lock would block a
-- cancellation until that transaction ends. The call that finally commits the handler's work checks the lease again,
-- under a lock.
create or replace function mdm._require_lease(p_job_id bigint, p_lease_no bigint)
returns void
language plpgsql
as $$
begin
  -- A standby may lag, and would then wrongly report a lost lease or a missing step. So on a standby, try to lock the
  -- job. That fails with an error, which makes the worker reconnect.
  if pg_is_in_recovery() then
    perform mdm.check_lease(p_job_id, p_lease_no);
  elsif mdm.lease_state(p_job_id, p_lease_no) <> 'running' then
    perform mdm._raise_lease_lost(p_job_id, p_lease_no);
  end if;
end
$$;

-- Locks and returns a job in order to end its run. Raises MJ001 unless the job is running under this lease.
-- The status is checked after the query. As a condition, it would let the planner scan the index of running jobs, which
-- is full of entries for outdated row versions. lease_no is in no index, so it can be a condition. A lost lease never
-- becomes valid again, so a worker that has lost the job matches no row and takes no lock. That worker therefore cannot
-- wait for, or deadlock with, a producer that is updating the job.
create or replace function mdm._lock_leased(p_job_id bigint, p_lease_no bigint)
returns mdm.aa_job
language plpgsql
as $$
declare
  v_job mdm.aa_job;
begin
  select j.*
  into v_job
  from mdm.aa_job j
  where j.id = p_job_id
    and j.lease_no = p_lease_no
  for no key update;
  if not found or v_job.status <> 'running' then
    perform mdm._raise_lease_lost(p_job_id, p_lease_no);
  end if;
  return v_job;
end
$$;

-- Locks the jobs that are running under the given leases, and returns their ids and delays. Skips the other jobs.
-- The jobs are locked and returned in id order. The leases are checked first, so a worker that has lost a job takes no
-- lock on it. That worker therefore cannot wait for, or deadlock with, enqueue_jobs, which locks in the order of
-- idempotency keys. Nested loops are off because they take quadratic time on the arrays.
create or replace function mdm._lock_leased_many(
  p_job_ids bigint[],
  p_lease_nos bigint[],
  p_retry_afters interval[],
  out o_ids bigint[],
  out o_retry_afters interval[])
returns record
language plpgsql
set enable_nestloop = off
set enable_hashjoin = on
set jit = off
as $$
begin
  if cardinality(p_job_ids) <> cardinality(p_lease_nos) then
    raise exception using errcode = 'MJ005',
      message = format('%s job ids but %s lease numbers', cardinality(p_job_ids), cardinality(p_lease_nos)),
      hint = 'Pass one lease number for each job id.';
  end if;
  with given as materialized (
    select g.id, g.lease_no, min(g.retry_after) as retry_after
    from unnest(p_job_ids, p_lease_nos, p_retry_afters) as g (id, lease_no, retry_after)
    group by g.id, g.lease_no),
  seen as materialized (
    select j.id, j.status, j.lease_no
    from mdm.aa_job j
    where j.id = any (p_job_ids)),
  locked as materialized (
    select j.id, j.status, j.lease_no
    from mdm.aa_job j
    where j.id = any (array(
      select s.id
      from seen s
      join given g on g.id = s.id and g.lease_no = s.lease_no
      where s.status = 'running'))
    order by j.id
    for no key update)
  select coalesce(array_agg(l.id order by l.id), '{}'), coalesce(array_agg(g.retry_after order by l.id), '{}')
  into o_ids, o_retry_afters
  from locked l
  join given g on g.id = l.id and g.lease_no = l.lease_no
  where l.status = 'running';
end
$$;
