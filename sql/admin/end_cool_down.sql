-- Lets jobs start again before their cool-down is over.
create or replace function mdm.end_cool_down(
  p_name text,
  p_tenant_id uuid default null,
  p_per_tenant boolean default null,
  p_actor_principal_id uuid default null)
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
begin
  perform mdm.require_isolation();
  return mdm._end_cool_downs(p_name, p_tenant_id, p_per_tenant, null, p_actor_principal_id);
end
$$;

comment on function mdm.end_cool_down(text, uuid, boolean, uuid) is
  'Ends the cool-downs of a shared limit, or of a kind and its shared limit, and returns how many. By default it ends '
  'all of them, and with p_tenant_id only those of that tenant and its lock keys. To end a single row of '
  'v_job_cool_down, pass its limit_name, tenant_id and per_tenant; for a row with a lock_key, use '
  'end_lock_key_cool_down. A login that is bound to tenants ends only the cool-downs of those tenants. Pauses stay. It '
  'also ends the delays of the jobs that were throttled repeatedly there, even if their cool-down is over. Each ended '
  'cool-down is audited as job_kind_changed. Errors: MJ003 unknown name; MJ007 the login is bound to other tenants.';
