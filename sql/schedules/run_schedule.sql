-- Runs a schedule now, without changing its next run time.
create or replace function mdm.run_schedule(
  p_name text,
  p_tenant_id uuid default null,
  p_actor_principal_id uuid default null)
returns bigint
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  v_schedule mdm.aa_job_schedule := mdm._lock_schedule(p_name, p_tenant_id);
  v_run record := mdm._start_extra_run(v_schedule, p_actor_principal_id);
begin
  if not v_run.o_is_new then
    raise exception using errcode = 'MJ004',
      message = format('job %s of schedule %L has not finished', v_run.o_job_id, p_name),
      detail = 'The schedule does not allow overlapping runs.',
      hint = 'Wait for that job, or cancel it with mdm.stop_job.';
  end if;
  return v_run.o_job_id;
end
$$;

comment on function mdm.run_schedule(text, uuid, uuid) is
  'Enqueues a job for the schedule now, even if it is paused, and returns the job id. Audited as '
  'job_schedule_changed with run_now. Errors: MJ003 its kind is disabled; MJ004 overlap is false and another run '
  'is still open; MJ005 no such schedule.';
