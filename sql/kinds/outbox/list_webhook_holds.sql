-- An endpoint's own state cannot show these causes, because it may be paused or failing as well.
create or replace function mdm.list_webhook_holds()
returns table (tenant_id uuid, reason text, details jsonb)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set jit = off
as $$
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows('{aa_webhook_delivery, aa_webhook_endpoint}');
  return query
  select h.tenant_id, h.reason, null::jsonb from mdm._webhook_holds() h
  union all
  select b.tenant_id, 'rate limited', null from mdm._limited_backlogs() b where not b.is_held
  order by 1, 2;
end
$$;

comment on function mdm.list_webhook_holds() is
  'Lists what keeps back the webhooks of each tenant that has an endpoint and that the login may see. The reason is '
  '"kind disabled" (only its remaining jobs post), "kind paused", "tenant held" (its max_running or rate is 0) or '
  '"rate limited" (more deliveries are due than a rate allows now). A tenant can have several. details is NULL, and '
  'reserved for later releases.';
