-- Cancels a job. A running job loses its lease, so its handler's transaction cannot commit.
create or replace function mdm.stop_job(
  p_job_id bigint,
  p_reason text default null,
  p_actor_principal_id uuid default null)
returns text
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  c_job_id constant bigint := mdm._lock_latest_job(p_job_id);
  v_job mdm.aa_job := mdm._lock_for_admin(c_job_id, array['pending', 'running', 'dlq']::mdm.job_status[],
    'stopped', 'It has already finished.');
begin
  perform mdm._stop_locked(array[v_job.id], p_reason, p_actor_principal_id);
  return 'stopped';
end
$$;

comment on function mdm.stop_job(bigint, text, uuid) is
  'Cancels a pending, running or dead job, and returns stopped. Its status becomes failed, and it runs again only if '
  'replayed. If the job has continued in another, that one is cancelled. Waits for a finish that is in progress. The '
  'runner of a running job is notified on channel mdm_jobs with the payload stop <worker_id>. Audited as job_stop. '
  'Errors: MJ002 no such job; MJ004 already done or cancelled.';
