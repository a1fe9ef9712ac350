-- Decides what becomes of a job whose run has failed: a retry, the dead letter queue, or being superseded by a newer
-- job. fail_job and fail_jobs lock the jobs, and then call _fail_locked.

-- Records the errors of locked running jobs that have failed, and gives each job the first outcome that applies:
--   - It is marked done, if a newer job with its idempotency key supersedes it.
--   - It is released without using an attempt, if a failover interrupted the run, the error is retryable, and the job
--     has been recovered fewer than five times.
--   - It moves to the dead letter queue, if the error is not retryable or it has no attempts left.
--   - It is retried after the requested delay, or else after its backoff.
--
-- The other arrays have one element for each id. The ids must be ascending, because width_bucket finds each job's
-- position in those arrays by binary search. A join with the arrays could instead reuse a plan that was cached for a
-- much smaller table.
create or replace function mdm._fail_locked(
  p_job_ids bigint[],
  p_errors text[],
  p_retryables boolean[],
  p_retry_afters interval[],
  p_actor_principal_id uuid)
returns void
language plpgsql
as $$
declare
  v_now timestamptz := clock_timestamp();
  v_after_failover boolean := mdm._interrupted_by_failover('-infinity', 0);
  v_errors text[];
  v_keyed bigint[];
  v_limited bigint[];
  v_redacted bigint[];
  v_dead bigint[];
  v_ended bigint[] := '{}'::bigint[];
  v_job record;
begin
  select array_agg(mdm.cut_bytes(case when j.redact = '{}' then j.error else mdm._redact_error(j.id, j.error) end,
      mdm._max_error_bytes()) order by j.id),
    array_agg(j.id) filter (where j.idempotency_key is not null),
    array_agg(j.id) filter (where j.limited_by is not null),
    array_agg(j.id) filter (where j.redact <> '{}')
  into v_errors, v_keyed, v_limited, v_redacted
  from (
    select a.id, a.idempotency_key, a.limited_by,
      coalesce(p_errors[width_bucket(a.id, p_job_ids)], 'no error text') as error,
      (select k.redact from mdm.aa_job_kind k where k.job_kind = a.job_kind) as redact
    from mdm.aa_job a
    where a.id = any (p_job_ids)) j;
  perform mdm._record_failed_attempts(p_job_ids, v_errors);
  if v_redacted is not null then
    update mdm.aa_job_step s
    set value = to_jsonb(mdm._redact_error(s.job_id, s.value #>> '{}'))
    where s.job_id = any (v_redacted)
      and s.name = 'traceback'
      and jsonb_typeof(s.value) = 'string';
  end if;

  if v_keyed is not null then
    v_ended := array(select r.id from mdm._retire_superseded(v_keyed, p_actor_principal_id) r (id));
  end if;

  -- A job whose run a failover interrupted gets its attempt back, and keeps its position among the jobs of its lock
  -- key.
  if v_after_failover then
    for v_job in
      select j.id, width_bucket(j.id, p_job_ids) as place
      from mdm.aa_job j
      where j.id = any (p_job_ids)
        and j.id <> all (v_ended)
        and coalesce(p_retryables[width_bucket(j.id, p_job_ids)], true)
        and mdm._interrupted_by_failover(j.claimed_at, j.recoveries)
    loop
      perform mdm._release_locked(array[v_job.id], array[p_retry_afters[v_job.place]],
        'interrupted by a failover: ' || v_errors[v_job.place], false);
      update mdm.aa_job j
      set recoveries = j.recoveries + 1
      where j.id = v_job.id;
      v_ended := v_ended || v_job.id;
    end loop;
  end if;

  with dead as (
    update mdm.aa_job j
    set status = 'dlq',
      completed_at = v_now,
      last_error = v_errors[width_bucket(j.id, p_job_ids)]
    where j.id = any (p_job_ids)
      and j.id <> all (v_ended)
      and (not coalesce(p_retryables[width_bucket(j.id, p_job_ids)], true) or j.attempts >= j.max_attempts)
    returning j.id)
  select array_agg(d.id)
  into v_dead
  from dead d;
  if v_dead is not null then
    perform mdm._record_deaths(v_dead, 'error', p_actor_principal_id);
  end if;

  -- The status is compared as text to keep the planner on the primary key.
  update mdm.aa_job j
  set status = 'pending',
    available_at = v_now + (
      select coalesce(
        mdm._clamp_delay(p_retry_afters[width_bucket(j.id, p_job_ids)], k.max_delay),
        mdm.backoff(j.attempts, k.base_delay, k.max_delay, k.jitter, random()))
      from mdm.aa_job_kind k
      where k.job_kind = j.job_kind),
    last_error = v_errors[width_bucket(j.id, p_job_ids)],
    due_at = null,
    claimed_by = null,
    claimed_at = null,
    heartbeat_at = null
  where j.id = any (p_job_ids)
    and j.status::text = 'running';

  if v_limited is not null then
    perform mdm._wake_next(v_limited);
  end if;
end
$$;
