-- Requeues dead deliveries, for example after the consumer has recovered. Events are locked before their deliveries, in
-- the same order as in compact_outbox.
create or replace function mdm.replay_deliveries(
  p_endpoint_id uuid,
  p_event_id bigint default null,
  p_limit int default 1000,
  p_reason text default null,
  p_actor_principal_id uuid default null)
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
-- A plan that was cached while the tables were empty must not scan them.
set enable_seqscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_last_id constant bigint := 9223372036854775807;
  v_events bigint[];
  v_tenant_id uuid;
  v_tenant_ids uuid[] := mdm.bound_tenants();
begin
  perform mdm.require_visible_rows(p_update => '{aa_outbox_event, aa_webhook_delivery, aa_webhook_endpoint}');
  perform mdm._check_row_limit(p_limit);
  select w.tenant_id
  into v_tenant_id
  from mdm.aa_webhook_endpoint w
  where w.id = p_endpoint_id
    and (v_tenant_ids is null or w.tenant_id = any (v_tenant_ids));
  if not found then
    perform mdm._refuse('MJ002', format('no such endpoint %s', coalesce(p_endpoint_id::text, 'NULL')), null,
      'Look for the endpoint_id in mdm.v_webhook_dlq.');
  end if;
  v_events := array(
    select c.event_id
    from mdm.aa_webhook_delivery c
    where c.endpoint_id = p_endpoint_id
      and c.status = 'dlq'
      and c.event_id between coalesce(p_event_id, -c_last_id) and coalesce(p_event_id, c_last_id)
    order by c.event_id
    limit coalesce(p_limit, 1000));
  perform
  from mdm.aa_outbox_event o
  where o.id = any (v_events)
  order by o.id
  for no key update;
  with requeued as (
    update mdm.aa_webhook_delivery d
    set status = 'pending',
      attempts = 0,
      available_at = clock_timestamp(),
      completed_at = null
    from unnest(v_events) e (id)
    where (d.event_id, d.endpoint_id) between (e.id, p_endpoint_id) and (e.id, p_endpoint_id)
      and (d.status = 'dlq') is true
    returning d.event_id)
  select array_agg(r.event_id order by r.event_id)
  into v_events
  from requeued r;
  if v_events is null then
    return 0;
  end if;
  update mdm.aa_outbox_event o
  set dispatched_at = null
  where o.id = any (v_events);
  perform mdm.enqueue_job('outbox_dispatch', p_tenant_id => case when v_tenant_ids is not null then v_tenant_id end);
  perform mdm.write_audit('job_replay', p_actor_principal_id, v_tenant_id, 'webhook_endpoint', p_endpoint_id::text,
    jsonb_build_object('deliveries', cardinality(v_events), 'event_id', p_event_id, 'reason', p_reason));
  return cardinality(v_events);
end
$$;

comment on function mdm.replay_deliveries(uuid, bigint, int, text, uuid) is
  'Requeues up to p_limit (1 to 10,000) dead deliveries of an endpoint, or only that of p_event_id, and returns their '
  'number. Audited as job_replay. Errors: MJ002 unknown endpoint, MJ005 invalid limit.';
