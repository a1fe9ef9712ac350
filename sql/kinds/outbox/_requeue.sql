-- What the operators' functions share: finding an endpoint, and requeuing its deliveries.

-- Returns an endpoint's tenant and state. Raises MJ002 unless it exists and the login may see it.
create or replace function mdm._require_endpoint(
  p_endpoint_id uuid,
  out o_tenant_id uuid,
  out o_enabled boolean,
  out o_paused_until timestamptz)
returns record
language plpgsql
as $$
declare
  c_tenant_ids constant uuid[] := mdm.bound_tenants();
begin
  select w.tenant_id, w.enabled, w.paused_until
  into o_tenant_id, o_enabled, o_paused_until
  from mdm.aa_webhook_endpoint w
  where w.id = p_endpoint_id
    and (c_tenant_ids is null or w.tenant_id = any (c_tenant_ids));
  if not found then
    raise exception using errcode = 'MJ002',
      message = format('no such endpoint %s', coalesce(p_endpoint_id::text, 'NULL')),
      hint = 'Look for the endpoint_id in mdm.list_webhook_endpoints().';
  end if;
end
$$;

-- Requeues an endpoint's deliveries of these events, if they still have one of p_statuses, and returns their number.
-- Unless that is 0, it enqueues a dispatch, and audits the number together with p_audit.
-- Locks the endpoint first, as its deletion does, and the events before their deliveries, as compaction does. The
-- events keep their created_at and planned_at, and so their webhook-id.
create or replace function mdm._requeue_deliveries(
  p_endpoint_id uuid,
  p_event_ids bigint[],
  p_statuses text[],
  p_audit jsonb,
  p_actor_principal_id uuid)
returns int
language plpgsql
as $$
declare
  v_tenant_id uuid;
  v_event_ids bigint[];
begin
  if mdm._can_lock_endpoints() then
    perform from mdm.aa_webhook_endpoint w where w.id = p_endpoint_id for key share;
  end if;
  v_tenant_id := (mdm._require_endpoint(p_endpoint_id)).o_tenant_id;
  v_event_ids := array(
    select o.id
    from mdm.aa_outbox_event o
    where o.id = any (p_event_ids)
    order by o.id
    for no key update);
  with requeued as (
    update mdm.aa_webhook_delivery d
    set status = 'pending',
      attempts = 0,
      available_at = clock_timestamp(),
      completed_at = null
    from unnest(v_event_ids) e (id)
    where (d.event_id, d.endpoint_id) between (e.id, p_endpoint_id) and (e.id, p_endpoint_id)
      and d.status::text = any (p_statuses)
    returning d.event_id)
  select array_agg(r.event_id)
  into v_event_ids
  from requeued r;
  if v_event_ids is null then
    return 0;
  end if;
  update mdm.aa_outbox_event o
  set dispatched_at = null
  where o.id = any (v_event_ids);
  perform mdm.enqueue_job('outbox_dispatch',
    p_tenant_id => case when mdm.bound_tenants() is not null then v_tenant_id end);
  perform mdm.write_audit('job_replay', p_actor_principal_id, v_tenant_id, 'webhook_endpoint', p_endpoint_id::text,
    p_audit || jsonb_build_object('deliveries', cardinality(v_event_ids)));
  return cardinality(v_event_ids);
end
$$;
