-- Cancels a job for an application. Unlike stop_job it leaves failed jobs alone, takes no actor, and does not abort
-- the caller's transaction when the job has just finished. That makes it fit to be granted by itself.
create or replace function mdm.cancel_job(p_job_id bigint, p_reason text default null)
returns boolean
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  c_job_id constant bigint := mdm._lock_latest_job(p_job_id);
begin
  if (select mdm._is_unfinished(j) from mdm.aa_job j where j.id = c_job_id) is not true then
    return false;
  end if;
  perform mdm.stop_job(c_job_id, p_reason);
  return true;
end
$$;

comment on function mdm.cancel_job(bigint, text) is
  'Cancels a job that is pending, running or stopped for a repair, as stop_job does, and returns true. Returns false '
  'if the job has finished, does not exist or belongs to a tenant that the login cannot see. If the job has continued '
  'in another, that one is cancelled. To let an application cancel jobs without being an administrator: grant execute '
  'on function mdm.cancel_job to its login.';
