-- Ends an attempt whose handler has failed. The job is retried after a delay (see backoff.sql), or moves to the dead
-- letter queue if it has no attempts left or the error is not retryable. If a newer job has the same idempotency key,
-- this job is superseded instead: it is marked done, and the newer job does the work.
--
-- This function only locks the job and checks the worker's lease. The rules are in _fail_locked, in _failures.sql.
create or replace function mdm.fail_job(
  p_job_id bigint,
  p_lease_no bigint,
  p_error text,
  p_retryable boolean default true,
  p_retry_after interval default null,
  p_actor_principal_id uuid default null)
returns table (status mdm.job_status, available_at timestamptz)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
#variable_conflict use_column
begin
  perform mdm.require_isolation();
  perform mdm._lock_leased(p_job_id, p_lease_no);
  perform mdm._fail_locked(array[p_job_id], array[p_error], array[p_retryable], array[p_retry_after],
    p_actor_principal_id);
  return query
    select j.status, j.available_at
    from mdm.aa_job j
    where j.id = p_job_id;
end
$$;

comment on function mdm.fail_job(bigint, bigint, text, boolean, interval, uuid) is
  'Records a failed run and returns the job''s new status. The job is pending again after the kind''s backoff, or '
  'after p_retry_after (at most max_delay). It is dlq if p_retryable is false or its attempts are used up, and done if '
  'a newer job has the same idempotency key. A retryable run that began before a failover costs no attempt, up to five '
  'times. p_error is stored without the values that the kind redacts, and truncated to 8,192 bytes. To stop a job for '
  'a repair, so that its parents (the jobs that wait for it) go on waiting and on_death does not run, save the step '
  'jobrunner.needs_repair in the same transaction, and pass p_retryable false. Raises MJ001 if the lease is lost.';
