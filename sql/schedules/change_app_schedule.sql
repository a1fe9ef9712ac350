-- Pauses, resumes or drops a schedule that set_app_schedule has created. If the schedule is missing, this returns false
-- instead of aborting the caller's transaction, because another request may just have dropped it.
create or replace function mdm.change_app_schedule(p_name text, p_action text, p_tenant_id uuid default null)
returns boolean
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  v_schedule mdm.aa_job_schedule;
begin
  perform mdm.require_isolation();
  if coalesce(p_action, '') not in ('pause', 'resume', 'drop') then
    raise exception using errcode = 'MJ005', message = format('p_action is %L', left(p_action, 50)),
      hint = 'Use pause, resume or drop.';
  end if;
  v_schedule := mdm._lock_app_schedule(p_name, p_tenant_id);
  if v_schedule.id is null then
    return false;
  end if;
  case p_action
    when 'pause' then
      perform mdm.pause_schedule(p_name, p_tenant_id);
    when 'resume' then
      perform mdm.resume_schedule(p_name, p_tenant_id);
    when 'drop' then
      perform mdm.drop_schedule(p_name, p_tenant_id);
  end case;
  return true;
end
$$;

comment on function mdm.change_app_schedule(text, text, uuid) is
  'Changes a schedule from mdm.set_app_schedule, and returns false if there is none with this name and tenant. '
  'p_action is pause, resume or drop. Audited as job_schedule_changed. Errors: MJ005 unknown action.';
