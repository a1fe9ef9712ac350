-- Changes individual settings of a schedule and keeps the rest.
create or replace function mdm.alter_schedule(
  p_name text,
  p_settings jsonb,
  p_tenant_id uuid default null,
  p_actor_principal_id uuid default null)
returns timestamptz
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  c_types constant jsonb :=
    '{"cron": "string", "timezone": "string", "missed": "string", "overlap": "boolean"}'::jsonb;
  c_hint constant text := 'Pass any of {"cron": "@daily", "timezone": "UTC", "missed": "once", "overlap": false}.';
  v_old mdm.aa_job_schedule := mdm._lock_schedule(p_name, p_tenant_id);
  v_new mdm.aa_job_schedule;
  v_invalid text;
  v_next_at timestamptz;
begin
  if jsonb_typeof(p_settings) is distinct from 'object' then
    raise exception using errcode = 'MJ005', message = 'p_settings is not a JSON object',
      hint = mdm._json_hint(p_settings, c_hint);
  end if;
  select min(s.key)
  into v_invalid
  from jsonb_each(p_settings) s
  where jsonb_typeof(s.value) is distinct from c_types ->> s.key;
  if v_invalid is not null then
    raise exception using errcode = 'MJ005',
      message = format('the schedule setting %L is unknown or has the wrong type', v_invalid),
      hint = c_hint;
  end if;
  v_new := jsonb_populate_record(v_old, p_settings);
  if v_new is not distinct from v_old then
    return v_old.next_at;
  end if;

  perform mdm._check_step_sizes(v_new.cron, v_old.cron);
  v_next_at := mdm._change_schedule(v_old, v_new);
  perform mdm.write_audit('job_schedule_changed', p_actor_principal_id, p_tenant_id, 'job_schedule', p_name,
    p_settings);
  return v_next_at;
end
$$;

comment on function mdm.alter_schedule(text, jsonb, uuid, uuid) is
  'Changes the given settings of a schedule (cron, timezone, missed, overlap) and returns its next run time. With '
  'overlap false, a run is skipped while another one is unfinished; if missed is all, it waits instead. '
  'Runs that are due stay due. Audited as job_schedule_changed. Errors: MJ005 no such schedule, or an invalid setting.';
