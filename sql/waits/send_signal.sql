-- The sender neither locks nor reads the jobs that wait. The event names the signal, and resolve_waits finds them after
-- the commit; a wait that commits later has an event of its own.
create or replace function mdm.send_signal(
  p_key text,
  p_value jsonb default null,
  p_tenant_id uuid default null,
  p_keep interval default null,
  p_actor_principal_id uuid default null)
returns boolean
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set jit = off
as $$
declare
  c_max_bytes constant int := 64 * 1024;
  v_id bigint;
begin
  perform mdm._check_signal_key(p_key);
  if pg_column_size(p_value) > 16 * c_max_bytes or octet_length(p_value::text) > c_max_bytes then
    perform mdm._raise('MJ005', format('the value of signal %L is larger than 64 KiB', p_key), null,
      'Store it elsewhere and send a reference.');
  elsif mdm._tenant_or_nil(p_tenant_id) <> all (mdm.bound_tenants()) then
    perform mdm._raise('MJ007',
      format('%s may not send signals for %s', session_user, coalesce('tenant ' || p_tenant_id, 'the platform')), null,
      'Pass one of its tenants as p_tenant_id, or use another login.');
  elsif p_tenant_id is not null and not exists (select from mdm.aa_tenant t where t.id = p_tenant_id) then
    perform mdm._raise('MJ005', format('unknown tenant %s', p_tenant_id), null, 'Pass the tenant of the waiting job.');
  end if;

  insert into mdm.aa_job_signal (key, tenant_id, value, expires_at)
  values (p_key, p_tenant_id, coalesce(p_value, 'null'), mdm._time_after(coalesce(p_keep, '30 days'), 'p_keep'))
  on conflict do nothing
  returning id into v_id;
  if not found then
    return false;
  end if;
  insert into mdm.aa_job_wait_event (tenant_id, signal) values (p_tenant_id, p_key);
  perform mdm._notify_schedules();
  perform mdm.write_audit('job_enqueued', p_actor_principal_id, p_tenant_id, 'signal', v_id::text,
    jsonb_build_object('signal', p_key));
  return true;
end
$$;

comment on function mdm.send_signal(text, jsonb, uuid, interval, uuid) is
  'Sends a signal in the caller''s transaction to the jobs of a tenant that wait for its key, or will within p_keep '
  '(30 days by default). The first value wins: a repeat returns false. Audited as job_enqueued with the object type '
  'signal, without the value. Errors: MJ005 the key is empty or over 255 bytes, the value over 64 KiB, or the tenant '
  'unknown; MJ007 the login is bound to other tenants.';
