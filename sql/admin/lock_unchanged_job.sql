-- Lets a confirmation act on a job only in the state that it showed. completed_at tells the states apart: every end
-- sets it anew, and a replay clears it. It does not tell pending from running, so a job cannot escape by starting.
create or replace function mdm.lock_unchanged_job(p_job_id bigint, p_completed_at timestamptz)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  v_job mdm.aa_job;
begin
  perform mdm.require_isolation();
  if p_completed_at is not null then  -- a replay may follow, which locks the schedule before the job
    perform mdm._lock_schedule_of_run(p_job_id);
  end if;
  v_job := mdm._lock_for_admin(mdm._lock_latest_job(p_job_id), enum_range(null::mdm.job_status), 'locked', '');
  if v_job.completed_at is distinct from p_completed_at then
    raise exception using errcode = 'MJ004',
      message = format('job %s %s meanwhile', p_job_id, case
        when v_job.status = 'failed' then 'was cancelled'
        when p_completed_at is not null then 'was replayed'
        when v_job.status = 'dlq' then 'has died'
        else 'has finished'
      end),
      hint = 'Look at the job again before you repeat the action.';
  end if;
end
$$;

comment on function mdm.lock_unchanged_job(bigint, timestamptz) is
  'Locks a job that has not ended or been replayed since you read p_completed_at from v_job. Call it before stop_job, '
  'discard_job or replay_job, in the same transaction. If the job has continued in another, that one counts. Errors: '
  'MJ002 no such job; MJ004 it has changed.';
