-- Replays a job for an application. Unlike replay_job it takes no actor, and does not abort the caller's transaction
-- when there is nothing to replay. That makes it fit to be granted by itself.
create or replace function mdm.retry_job(p_job_id bigint, p_reason text default null)
returns boolean
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  v_job_id bigint := mdm._latest_job(p_job_id);
begin
  perform mdm.require_isolation();
  -- A second click must not wait for the job that the first one has started, or hold it up.
  if (select j.status in ('dlq', 'failed') from mdm.aa_job j where j.id = v_job_id) is not true then
    return false;
  end if;
  perform mdm._lock_schedule_of_run(v_job_id);
  v_job_id := mdm._lock_latest_job(p_job_id);
  if (select mdm._is_replayable(j) from mdm.aa_job j where j.id = v_job_id) is not true then
    return false;
  end if;
  perform mdm.replay_job(v_job_id, p_reason);
  return true;
end
$$;

comment on function mdm.retry_job(bigint, text) is
  'Replays a dead or cancelled job, as replay_job does, and returns true. Returns false if the job has another status, '
  'does not exist or belongs to a tenant that the login cannot see, if a newer job has its idempotency key, or if a '
  'workflow could overlap another run of a schedule without overlap. If the job has continued in another, that one is '
  'replayed. To skip the delay of a pending job, use run_job_now instead.';
