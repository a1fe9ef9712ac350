-- The usual case of put_signal.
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
begin
  perform mdm.require_isolation();
  return mdm.put_signal(p_key, p_value, jsonb_build_object('tenant_id', p_tenant_id, 'keep', p_keep),
    p_actor_principal_id);
end
$$;

comment on function mdm.send_signal(text, jsonb, uuid, interval, uuid) is
  'Sends a signal in the caller''s transaction to the jobs of a tenant that wait for its key, or will within p_keep '
  '(30 days by default). The first value wins: a repeat returns false. Audited as job_enqueued with the object type '
  'signal, without the value. Errors: MJ005 the key is empty, masked or over 255 bytes, the value over 64 KiB, or the '
  'tenant unknown; MJ007 the login is bound to other tenants.';
