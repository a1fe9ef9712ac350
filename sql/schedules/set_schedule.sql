-- Creates or replaces a schedule. Repeating a call changes nothing, so an application can make it at every start.
create or replace function mdm.set_schedule(
  p_name text, p_cron text, p_job_kind text, p_payload jsonb default '{}', p_tenant_id uuid default null,
  p_timezone text default 'UTC', p_missed text default 'once', p_actor_principal_id uuid default null)
returns timestamptz
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
begin
  perform mdm.require_isolation();
  perform mdm._check_scheduled_job(p_name, p_job_kind, p_payload, p_tenant_id);
  return (mdm._put_schedule(p_name, p_tenant_id, jsonb_build_object('job_kind', p_job_kind,
    'payload', coalesce(p_payload, '{}'), 'cron', p_cron, 'timezone', p_timezone, 'missed', p_missed),
    p_actor_principal_id)).next_at;
end
$$;

comment on function mdm.set_schedule(text, text, text, jsonb, uuid, text, text, uuid) is
  'Creates or replaces the schedule with this name and tenant, and returns its next run time. p_cron and p_timezone '
  'are as in mdm.next_time, but a new expression cannot have a step that is larger than its field, such as */90. '
  'p_missed controls runs missed during downtime: once enqueues the latest, all enqueues '
  'each, skip enqueues none. An existing schedule keeps its overlap setting and its due runs, and stays paused if it '
  'was. Audited as job_schedule_changed. Errors: MJ003 unknown or disabled kind; MJ005 invalid argument; MJ007 the '
  'login is bound to other tenants.';
