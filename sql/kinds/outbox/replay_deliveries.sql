-- Requeues dead deliveries, for example after the consumer has recovered.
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
  v_event_ids bigint[];
begin
  perform mdm.require_visible_rows(p_update => '{aa_outbox_event, aa_webhook_delivery, aa_webhook_endpoint}');
  perform mdm._check_row_limit(p_limit);
  perform mdm._require_endpoint(p_endpoint_id);
  v_event_ids := array(
    select c.event_id
    from mdm.aa_webhook_delivery c
    where c.endpoint_id = p_endpoint_id
      and c.status = 'dlq'
      and c.event_id between coalesce(p_event_id, -c_last_id) and coalesce(p_event_id, c_last_id)
      -- In a platform's table without a foreign key, a delivery outlives its event.
      and exists (select from mdm.aa_outbox_event o where o.id = c.event_id offset 0)
    order by c.event_id
    limit coalesce(p_limit, 1000));
  return mdm._requeue_deliveries(p_endpoint_id, v_event_ids, '{dlq}',
    jsonb_build_object('event_id', p_event_id, 'reason', p_reason), p_actor_principal_id);
end
$$;

comment on function mdm.replay_deliveries(uuid, bigint, int, text, uuid) is
  'Requeues up to p_limit (1 to 10,000) dead deliveries of an endpoint, or only that of p_event_id, and returns their '
  'number. To send delivered events again, use resend_deliveries. Audited as job_replay. Errors: MJ002 unknown '
  'endpoint, MJ003 kind disabled, MJ005 invalid limit.';
