-- No index has an endpoint's deliveries in order, because each delivery would write to it three times: when it is
-- created, claimed and recorded. So the few deliveries of a quiet endpoint are all read and sorted. Those of a busy one
-- are found from the end of the primary key, which at worst reads that index once.
create or replace function mdm.list_webhook_deliveries(
  p_endpoint_id uuid,
  p_event_id bigint default null,
  p_limit int default 100,
  p_options jsonb default '{}')
returns table (
  event_id bigint, event_type text, object_type text, object_id text, status text, attempts int, response_status int,
  last_error text, created_at timestamptz, next_attempt_at timestamptz, completed_at timestamptz, details jsonb)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
#variable_conflict use_column
declare
  c_few constant int := 2000;
  c_last_id constant bigint := 9223372036854775807;
  c_limit constant int := coalesce(p_limit, 100);
  v_before bigint;
  v_endpoint record;
  v_event_ids bigint[];
begin
  perform mdm.require_visible_rows('{aa_outbox_event, aa_webhook_delivery, aa_webhook_endpoint}');
  perform mdm._check_row_limit(p_limit);
  perform mdm._check_option_keys(p_options, '{before_event_id}');
  v_before := coalesce((p_options ->> 'before_event_id')::bigint, c_last_id);
  v_endpoint := mdm._require_endpoint(p_endpoint_id);

  if p_event_id is not null then
    v_event_ids := array[p_event_id];
  else
    -- Unlike "=", the range and its order keep the planner from searching the whole primary key.
    v_event_ids := array(
      select c.event_id
      from mdm.aa_webhook_delivery c
      where c.endpoint_id between p_endpoint_id and p_endpoint_id
      order by c.endpoint_id
      limit c_few + 1);
  end if;
  if cardinality(v_event_ids) > c_few then
    v_event_ids := array(
      select c.event_id
      from mdm.aa_webhook_delivery c
      where c.endpoint_id = p_endpoint_id
        and c.event_id < v_before
      order by c.event_id desc
      limit c_limit);
  end if;

  return query
  select e.id, o.event_type::text, o.object_type::text, o.object_id::text, d.status::text, d.attempts::int,
    d.response_status::int, d.last_error::text, o.created_at::timestamptz,
    case when d.completed_at is null and v_endpoint.o_enabled
      then greatest(d.available_at::timestamptz, v_endpoint.o_paused_until)
    end,
    d.completed_at::timestamptz,
    case when v_endpoint.o_paused_until > clock_timestamp()
      then jsonb_build_object('paused_until', v_endpoint.o_paused_until)
    end
  from (select u.id from unnest(v_event_ids) u (id) where u.id < v_before order by u.id desc limit c_limit) e
  cross join lateral (
    select c.status, c.attempts, c.response_status, c.last_error, c.available_at, c.completed_at
    from mdm.aa_webhook_delivery c
    where (c.event_id, c.endpoint_id) between (e.id, p_endpoint_id) and (e.id, p_endpoint_id)
    offset 0) d
  -- In a platform's table without a foreign key, a delivery outlives its event.
  left join lateral (
    select v.event_type, v.object_type, v.object_id, v.created_at
    from mdm.aa_outbox_event v
    where v.id = e.id
    offset 0) o on true
  order by e.id desc;
end
$$;

comment on function mdm.list_webhook_deliveries(uuid, bigint, int, jsonb) is
  'Lists up to p_limit (1 to 10,000) deliveries of an endpoint, newest event first, or only that of p_event_id. For '
  'the next page, pass the last event_id as the option before_event_id. The status is pending, failed (to be retried), '
  'delivered or dlq. response_status and last_error describe the last attempt, and created_at is the time of the '
  'event. next_attempt_at is NULL once the delivery has completed, and while the endpoint is disabled. details has '
  'paused_until while the endpoint is paused, and is otherwise NULL. No payload is shown. Errors: MJ002 unknown '
  'endpoint, MJ005 invalid limit or unknown option.';
