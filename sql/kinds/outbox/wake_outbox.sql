-- A safety net for a disabled trigger or a discarded job: enqueues an outbox_dispatch if an event or delivery has been
-- due for 30 seconds.
create or replace function mdm.wake_outbox()
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  v_before timestamptz := clock_timestamp() - interval '30 seconds';
  v_tenant_ids uuid[] := mdm.bound_tenants();
begin
  perform mdm.require_visible_rows('{aa_outbox_event, aa_webhook_delivery, aa_webhook_endpoint}');
  if not mdm._is_enabled('outbox_dispatch') then
    return 0;
  end if;
  if not exists (
    select
    from mdm.aa_outbox_event o
    where o.planned_at is null
      and o.dispatched_at is null
      and o.created_at < v_before
      and (v_tenant_ids is null or o.tenant_id = any (v_tenant_ids)))
  and not exists (
    select
    from mdm.aa_webhook_endpoint w
    cross join lateral (
      select c.available_at
      from mdm.aa_webhook_delivery c
      where c.endpoint_id = w.id
        and c.status in ('pending', 'failed')
        and not mdm._holds_lease(c.job_id, c.lease_no)
      order by c.available_at, c.event_id
      limit 1
    ) d
    where w.enabled
      and (v_tenant_ids is null or w.tenant_id = any (v_tenant_ids))
      and greatest(d.available_at, w.paused_until) < v_before)
  then
    return 0;
  end if;
  -- A job that is already due will handle it.
  if exists (
    select
    from mdm.aa_job j
    where j.job_kind = 'outbox_dispatch'
      and j.status = 'pending'
      and j.available_at <= clock_timestamp())
  then
    return 0;
  end if;
  perform mdm.enqueue_job('outbox_dispatch', p_tenant_id => v_tenant_ids[1]);
  return 1;
end
$$;

comment on function mdm.wake_outbox() is
  'Enqueues outbox_dispatch if an event or delivery has been due for 30 seconds and no such job is due. Returns 1 if '
  'it did, otherwise 0.';
