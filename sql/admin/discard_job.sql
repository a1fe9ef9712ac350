-- Deletes a pending, dead or cancelled job. Nothing would use the results of its children, so they are cancelled.
create or replace function mdm.discard_job(
  p_job_id bigint,
  p_reason text default null,
  p_actor_principal_id uuid default null)
returns text
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_job mdm.aa_job := mdm._lock_for_admin(p_job_id, array['pending', 'dlq', 'failed']::mdm.job_status[], 'discarded',
    'Cancel a running job first with mdm.stop_job; done jobs are deleted after their retention period.');
begin
  perform mdm._cancel_children(p_job_id, p_actor_principal_id);
  perform mdm._watch_shared(array[p_job_id]);
  perform mdm._react_to_cancel(array[p_job_id], p_actor_principal_id) where mdm._is_unfinished(v_job);
  perform mdm._delete_jobs(array[p_job_id], p_reason, p_actor_principal_id);
  return 'discarded';
end
$$;

comment on function mdm.discard_job(bigint, text, uuid) is
  'Permanently deletes a pending, dead or cancelled job, and returns discarded. The job_discard audit row keeps a '
  'redacted snapshot of the payload. The kind''s cleanup_function runs in the same transaction. Errors: MJ002 no such '
  'job; MJ004 it is running or done; MJ007 unusable cleanup_function; 55P03 a row that the cleanup needs is locked.';
