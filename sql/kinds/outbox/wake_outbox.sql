-- A safety net for a disabled trigger or a discarded job: enqueues an outbox_dispatch if an event or delivery has been
-- due for 30 seconds.
create or replace function mdm.wake_outbox()
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_before timestamptz := clock_timestamp() - interval '30 seconds';
begin
  if not mdm._is_enabled('outbox_dispatch') then
    return 0;
  end if;
  perform mdm.require_visible_rows('{aa_outbox_event, aa_webhook_delivery, aa_webhook_endpoint}');
  if not mdm._has_new_events(v_before) and (mdm._next_delivery_at() < v_before) is not true then
    return 0;
  end if;
  return mdm._enqueue_dispatch_unless_due()::int;
end
$$;

comment on function mdm.wake_outbox() is
  'Enqueues outbox_dispatch if an event or delivery has been due for 30 seconds and no such job is due. Returns 1 if '
  'it did, otherwise 0.';
