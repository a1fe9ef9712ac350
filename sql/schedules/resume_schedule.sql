-- Resumes a paused schedule. Runs during the pause were skipped on purpose, so it does not catch up on them.
create or replace function mdm.resume_schedule(
  p_name text,
  p_tenant_id uuid default null,
  p_actor_principal_id uuid default null)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  v_schedule mdm.aa_job_schedule := mdm._lock_schedule(p_name, p_tenant_id);
  v_next_at timestamptz := mdm.next_time(v_schedule.cron, v_schedule.timezone);
begin
  if not v_schedule.paused then
    return;
  end if;
  update mdm.aa_job_schedule s
  set (paused, next_at, due_at, planned_at, former_timings) = (false, v_next_at, v_next_at, clock_timestamp(), '[]'),
    paused_in_copy = false
  where s.id = v_schedule.id;
  perform mdm._notify_schedules();
  perform mdm.write_audit('job_schedule_changed', p_actor_principal_id, p_tenant_id, 'job_schedule', p_name,
    '{"paused": false}');
end
$$;

comment on function mdm.resume_schedule(text, uuid, uuid) is
  'Resumes a paused schedule at its next run time, without catching up. Audited as job_schedule_changed. Errors: '
  'MJ005 no such schedule.';
