-- Pauses a schedule. It is never due meanwhile, so neither runners nor the health view pick it up.
create or replace function mdm.pause_schedule(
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
begin
  if v_schedule.paused and not v_schedule.paused_in_copy then
    return;
  end if;
  update mdm.aa_job_schedule s
  set (paused, paused_in_copy, due_at, problem) = (true, false, 'infinity', null)
  where s.id = v_schedule.id;
  perform mdm.write_audit('job_schedule_changed', p_actor_principal_id, p_tenant_id, 'job_schedule', p_name,
    '{"paused": true}');
end
$$;

comment on function mdm.pause_schedule(text, uuid, uuid) is
  'Stops a schedule from enqueueing jobs until mdm.resume_schedule. Existing jobs still run. Audited as '
  'job_schedule_changed. Errors: MJ005 no such schedule.';
