-- A safety net for a disabled trigger, a discarded job or a raised rate: enqueues an outbox_dispatch if an event or
-- delivery has been due for 30 seconds, and no limit holds it back.
create or replace function mdm.wake_outbox()
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_before timestamptz := clock_timestamp() - interval '30 seconds';
  c_tenant_ids constant uuid[] := mdm.bound_tenants();
begin
  if not mdm._is_enabled('outbox_dispatch') then
    return 0;
  end if;
  perform mdm.require_visible_rows('{aa_outbox_event, aa_webhook_delivery, aa_webhook_endpoint}');
  if not mdm._has_new_events(v_before, c_tenant_ids)
    and not exists (select from mdm._next_deliveries(c_tenant_ids) d where d.due_at < v_before and d.ready_at is null)
  then
    return 0;
  end if;
  return mdm._enqueue_dispatch_unless_due(null)::int;
end
$$;

comment on function mdm.wake_outbox() is
  'Enqueues outbox_dispatch if an event or delivery has been due for 30 seconds and no such job is due. Returns 1 if '
  'it did, otherwise 0.';
