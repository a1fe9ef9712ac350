-- Sets dispatched_at on those of the next 1,000 events that are planned and have no open delivery, and that the login
-- may see. Returns their number.
-- Deleting an endpoint deletes its deliveries, and nothing tells their events. No index finds those events, so this
-- walks all of them. It goes from the newest to the oldest, so that new events cannot keep a lap from ending.
create or replace function mdm._mark_stranded_events()
returns int
language plpgsql
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_limit constant int := 1000;
  c_from constant bigint := coalesce((mdm._read_position('stranded events') ->> 'from')::bigint, 9223372036854775807);
  c_tenant_ids constant uuid[] := mdm.bound_tenants();
  v_ids bigint[];
  v_next_from bigint;
begin
  perform mdm.require_visible_rows('{aa_webhook_delivery}', p_update => '{aa_outbox_event}');
  select array_agg(e.id) filter (where e.is_open), case when count(*) = c_limit then min(e.id) - 1 end
  into v_ids, v_next_from
  from (
    select o.id, o.planned_at is not null and o.dispatched_at is null as is_open
    from mdm.aa_outbox_event o
    where o.id <= c_from
    order by o.id desc
    limit c_limit) e;
  v_ids := array(
    select o.id
    from mdm.aa_outbox_event o
    where o.id = any (v_ids)
      and (c_tenant_ids is null or o.tenant_id = any (c_tenant_ids))
      and not exists (select from mdm.aa_webhook_delivery d where d.event_id = o.id and d.completed_at is null offset 0)
    for no key update skip locked);
  perform mdm._mark_events_dispatched(v_ids);
  perform mdm._save_position('stranded events', jsonb_build_object('from', v_next_from));
  return cardinality(v_ids);
end
$$;
