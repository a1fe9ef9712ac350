-- The endpoints for v_webhook_dlq. They may be a view with security_invoker, whose table PostgreSQL would read with the
-- privileges of the session, even below a view of ours.
create or replace function mdm.shown_endpoints()
returns table (id uuid, url text, enabled mdm.aa_webhook_endpoint.enabled%type)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_tenant_ids uuid[];
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows('{aa_webhook_endpoint}');
  v_tenant_ids := mdm.bound_tenants();
  return query
  select w.id::uuid, mdm.visible_url(w.url), w.enabled
  from mdm.aa_webhook_endpoint w
  where v_tenant_ids is null or w.tenant_id = any (v_tenant_ids);
end
$$;

comment on function mdm.shown_endpoints() is
  'Lists the endpoints that the login may see, without their secrets. url ends after the host.';
