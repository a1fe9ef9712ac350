-- Each delivery has its own backoff, and no job waits for it. So a run that finds nothing due enqueues the next run.
-- Times are rounded up to five-second slots, so that concurrent runs enqueue the same job.
-- An endpoint may be paused until a time that no job can have, such as infinity. Nothing is enqueued for it:
-- wake_outbox notices when that pause is lifted.
create or replace function mdm.enqueue_next_dispatch(p_job_id bigint, p_lease_no bigint)
returns timestamptz
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  c_never constant timestamptz := timestamptz '9999-01-01 00:00:00+00';
  v_due timestamptz;
  v_slot bigint;
  v_tenant_ids uuid[] := mdm.bound_tenants();
begin
  perform mdm._claimed_job(p_job_id, p_lease_no, '{outbox_dispatch}');
  perform mdm.require_visible_rows('{aa_outbox_event, aa_webhook_delivery, aa_webhook_endpoint}');
  v_due := case when mdm._has_new_events('infinity') then clock_timestamp() else mdm._next_delivery_at() end;
  if v_due is null or v_due >= c_never or not mdm._is_enabled('outbox_dispatch') then
    return null;
  end if;
  v_slot := 5 * ceil(extract(epoch from greatest(v_due, clock_timestamp() + interval '1 second')) / 5);
  -- On conflict, update: if the clock was set back, that slot's job may already be done, or may be this one.
  perform mdm.enqueue_job('outbox_dispatch', p_tenant_id => v_tenant_ids[1], p_idempotency_key => 'at-' || v_slot,
    p_on_conflict => 'update', p_available_at => to_timestamp(v_slot));
  return to_timestamp(v_slot);
end
$$;

comment on function mdm.enqueue_next_dispatch(bigint, bigint) is
  'Ensures that an outbox_dispatch runs when the next new event or unclaimed delivery is due, and returns that time. '
  'Returns NULL if none is due before the year 9999, or if the kind is disabled. Call it at the end of a run. Errors: '
  'MJ001 lease lost, MJ005 wrong job kind.';
