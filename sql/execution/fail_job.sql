-- Records a failed run. The job is retried later, moves to the dead letter queue, or is superseded by a newer job with
-- its key.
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
declare
  v_job mdm.aa_job := mdm._lock_leased(p_job_id, p_lease_no);
  v_now timestamptz := clock_timestamp();
  v_kind mdm.aa_job_kind;
  v_error text := mdm.cut_bytes(coalesce(p_error, 'no error text'), mdm._max_error_bytes());
  v_superseded boolean := false;
begin
  perform mdm._record_failed_attempt(v_job, v_error);
  if v_job.idempotency_key is not null then
    perform mdm._retire_superseded(array[p_job_id], p_actor_principal_id);
    v_superseded := found;
  end if;

  if v_superseded then
    null;  -- The job is done: the newer one will do its work.
  elsif coalesce(p_retryable, true) and mdm._interrupted_by_failover(v_job.claimed_at, v_job.recoveries) then
    -- The job keeps its attempt, and its place among the jobs of its lock key.
    perform mdm._release_locked(array[p_job_id], array[p_retry_after], 'interrupted by a failover: ' || v_error);
    update mdm.aa_job j
    set recoveries = j.recoveries + 1
    where j.id = p_job_id;
  elsif not coalesce(p_retryable, true) or v_job.attempts >= v_job.max_attempts then
    update mdm.aa_job j
    set status = 'dlq',
      completed_at = v_now,
      last_error = v_error
    where j.id = p_job_id;
    perform mdm.write_audit('job_dlq', p_actor_principal_id, v_job.tenant_id, 'job', p_job_id::text,
      jsonb_build_object('job_kind', v_job.job_kind, 'last_error', v_error, 'attempts', v_job.attempts));
  else
    select k.* into v_kind from mdm.aa_job_kind k where k.job_kind = v_job.job_kind;
    update mdm.aa_job j
    set status = 'pending',
      available_at = v_now + case
        when p_retry_after is not null then mdm._clamp_delay(p_retry_after, v_kind.max_delay)
        else mdm.backoff(v_job.attempts, v_kind.base_delay, v_kind.max_delay, v_kind.jitter, random())
      end,
      last_error = v_error,
      due_at = null,
      claimed_by = null,
      claimed_at = null,
      heartbeat_at = null
    where j.id = p_job_id;
  end if;

  if v_job.limited_by is not null then
    perform mdm._wake_next(array[p_job_id]);
  end if;
  return query
    select j.status, j.available_at
    from mdm.aa_job j
    where j.id = p_job_id;
end
$$;

comment on function mdm.fail_job(bigint, bigint, text, boolean, interval, uuid) is
  'Records a failed run and returns the job''s new status. It is pending again after the kind''s backoff, or after '
  'p_retry_after (at most max_delay). It is dlq if p_retryable is false or its attempts are used up, and done if a '
  'newer job has the same key. A retryable run that began before a failover costs no attempt, up to five times. '
  'p_error is truncated to 8,192 bytes. Raises MJ001 if the lease is lost.';
