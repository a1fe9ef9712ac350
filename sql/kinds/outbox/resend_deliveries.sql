-- Sends events again, for example after a consumer has lost data. A range takes several calls, so that no transaction
-- keeps many events from the dispatcher. Its cursor holds the time of the first call, and only deliveries that had
-- completed by then are requeued. So the range ends while new events arrive, and includes no event twice.
create or replace function mdm.resend_deliveries(
  p_endpoint_id uuid,
  p_event_id bigint default null,
  p_since timestamptz default null,
  p_options jsonb default '{}',
  p_reason text default null,
  p_actor_principal_id uuid default null)
returns jsonb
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
  c_completed constant text[] := array['delivered', 'dlq'];
  c_last_id constant bigint := 9223372036854775807;
  v_limit int;
  v_is_dead_only boolean;
  v_began_at timestamptz;
  v_after bigint;
  v_endpoint record;
  v_event_ids bigint[];
  v_count int;
  v_cursor jsonb;
  v_cutoff timestamptz;
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows(p_update => '{aa_outbox_event, aa_webhook_delivery, aa_webhook_endpoint}');
  perform mdm._check_option_keys(p_options, '{limit, cursor, completed_by, dead_only}');
  v_is_dead_only := coalesce((p_options ->> 'dead_only')::boolean, false);
  if num_nonnulls(p_event_id, p_since) <> 1 then
    raise exception using errcode = 'MJ005', message = 'pass either p_event_id or p_since',
      hint = 'p_event_id sends one event again, and p_since the events that were created since that time.';
  end if;
  v_limit := coalesce((p_options ->> 'limit')::int, 10000);
  perform mdm._check_row_limit(v_limit);
  v_began_at := (p_options #>> '{cursor, began_at}')::timestamptz;
  v_after := (p_options #>> '{cursor, after_event_id}')::bigint;
  if p_options ->> 'cursor' is not null and num_nulls(v_began_at, v_after) > 0 then
    raise exception using errcode = 'MJ005', message = 'the cursor is invalid',
      hint = 'Pass the cursor of the previous result unchanged.';
  end if;
  v_endpoint := mdm._require_endpoint(p_endpoint_id);

  v_began_at := coalesce(v_began_at, (p_options ->> 'completed_by')::timestamptz, clock_timestamp());
  if p_event_id is not null then
    v_event_ids := array(
      select c.event_id
      from mdm.aa_webhook_delivery c
      where (c.event_id, c.endpoint_id) between (p_event_id, p_endpoint_id) and (p_event_id, p_endpoint_id)
        and (p_options ->> 'completed_by' is null or c.completed_at <= v_began_at));
  elsif v_is_dead_only then  -- a query of its own, for the index of dead deliveries
    v_event_ids := array(
      select c.event_id
      from mdm.aa_webhook_delivery c
      where c.endpoint_id = p_endpoint_id
        and c.status = 'dlq'
        and c.event_id > coalesce(v_after, -c_last_id)
        and c.completed_at <= v_began_at
        and exists (select from mdm.aa_outbox_event o where o.id = c.event_id and o.created_at >= p_since offset 0)
      order by c.event_id
      limit v_limit);
  else
    v_event_ids := array(
      select c.event_id
      from mdm.aa_webhook_delivery c
      where c.endpoint_id = p_endpoint_id
        and c.event_id > coalesce(v_after, -c_last_id)
        and c.completed_at <= v_began_at
        and exists (select from mdm.aa_outbox_event o where o.id = c.event_id and o.created_at >= p_since offset 0)
      order by c.event_id
      limit v_limit);
  end if;
  if p_since is not null and cardinality(v_event_ids) = v_limit then
    v_cursor := jsonb_build_object('began_at', v_began_at, 'after_event_id', v_event_ids[v_limit]);
  end if;
  v_count := mdm._requeue_deliveries(p_endpoint_id, v_event_ids,
    case when v_is_dead_only then '{dlq}' else c_completed end,
    jsonb_build_object('resent', nullif(not v_is_dead_only, false), 'event_id', p_event_id,
      'since', nullif(p_since, '-infinity'), 'reason', p_reason),
    p_actor_principal_id);

  if p_event_id is not null and not exists (
    select
    from mdm.aa_webhook_delivery d
    where (d.event_id, d.endpoint_id) between (p_event_id, p_endpoint_id) and (p_event_id, p_endpoint_id)
      and exists (select from mdm.aa_outbox_event o where o.id = p_event_id))
  then
    raise exception using errcode = 'MJ002',
      message = format('endpoint %s has no delivery of event %s', p_endpoint_id, p_event_id),
      hint = 'The event was not meant for this endpoint, is still new, or was deleted after its retention.';
  end if;
  v_cutoff := mdm._retention_cutoff();
  return jsonb_build_object('resent', v_count, 'cursor', v_cursor, 'endpoint_enabled', v_endpoint.o_enabled,
    'retention_cutoff', case when p_since < v_cutoff then v_cutoff end);
end
$$;

comment on function mdm.resend_deliveries(uuid, bigint, timestamptz, jsonb, text, uuid) is
  'Sends events to an endpoint again, with the same webhook-id: either p_event_id, or those created since p_since, '
  'oldest first. Requeues delivered and dead deliveries, leaves those that are still waiting, and creates none. '
  'The option dead_only leaves out delivered ones, and completed_by those that were delivered or died after a time. '
  'Returns {resent, cursor, endpoint_enabled, retention_cutoff}. One call requeues up to the option limit (1 to '
  '10,000, by default 10,000). While cursor is not null, commit, and repeat the call with the option cursor. '
  'retention_cutoff is null, or a time after p_since before which retention may have deleted events. Audited as '
  'job_replay. Errors: MJ002 unknown endpoint or no delivery of p_event_id, MJ003 kind disabled, MJ005 invalid '
  'argument.';
