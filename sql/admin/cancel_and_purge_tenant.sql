-- Closes a customer's account while its jobs are running. _tenant_purge.sql has the steps.
create or replace function mdm.cancel_and_purge_tenant(p_tenant_id uuid, p_reason text)
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set jit = off
as $$
begin
  perform mdm.require_isolation();
  return mdm._purge_tenant(p_tenant_id, p_reason, null, p_stops_jobs => true);
end
$$;

comment on function mdm.cancel_and_purge_tenant(uuid, text) is
  'Cancels a tenant''s jobs, erases what purge_tenant erases, and returns its counts as an object. Running jobs are '
  'cancelled and audited as by stop_job; the others are erased before they can start. No on_death job runs. Errors: '
  'MJ004 new jobs of the tenant kept starting, so stop enqueuing them and call again; MJ005 missing tenant or reason; '
  'MJ007 as for purge_tenant.';
