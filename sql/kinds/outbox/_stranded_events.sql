-- What a deleted endpoint leaves behind.

-- Deletes up to p_limit open and dead deliveries whose endpoint is gone, and returns their number. Looks at the next
-- 200 endpoints that have deliveries.
-- Beside a view of the endpoints, our stand-in has no foreign key that would do this, and these deliveries would hold
-- their events forever. They wait as long as those that are given up, in case the endpoint comes back.
create or replace function mdm._delete_orphaned_deliveries(p_limit int)
returns int
language plpgsql
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_hashjoin = off
set enable_mergejoin = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_endpoints constant int := 200;
  c_tenant_ids constant uuid[] := mdm.bound_tenants();
  v_before timestamptz;
  v_from uuid;
  v_ids uuid[];
  v_events bigint[];
begin
  if not exists (
    select
    from pg_catalog.pg_class t
    where t.oid = 'mdm.aa_webhook_delivery'::regclass
      and pg_get_userbyid(t.relowner) = 'mdm_platform'
      and not exists (
        select
        from pg_catalog.pg_constraint c
        where c.conrelid = t.oid and c.confrelid = 'mdm.aa_webhook_endpoint'::regclass))
  then
    return 0;
  end if;
  perform mdm.require_visible_rows('{aa_webhook_endpoint}', p_update => '{aa_outbox_event, aa_webhook_delivery}',
    p_delete => '{aa_webhook_delivery}');
  select clock_timestamp() - mdm._max_delivery_wait(k.max_attempts, k.max_delay)
  into v_before
  from mdm.aa_job_kind k
  where k.job_kind = 'outbox_dispatch';
  v_from := coalesce((mdm._read_position('orphans') ->> 'from')::uuid, '00000000-0000-0000-0000-000000000000');
  v_ids := array(
    with recursive endpoints (id) as (
      (select d.endpoint_id from mdm.aa_webhook_delivery d where d.endpoint_id >= v_from order by 1 limit 1)
      union all
      select (select d.endpoint_id from mdm.aa_webhook_delivery d where d.endpoint_id > e.id order by 1 limit 1)
      from endpoints e
      where e.id is not null)
    select e.id from endpoints e where e.id is not null limit c_endpoints + 1);
  with orphans as materialized (
    select l.event_id, l.endpoint_id
    from (
      select u.id
      from unnest(v_ids) u (id)
      where not exists (select from mdm.aa_webhook_endpoint w where w.id = u.id offset 0)
      offset 0) e
    cross join lateral (
      (select c.event_id
        from mdm.aa_webhook_delivery c
        where c.endpoint_id = e.id and c.status in ('pending', 'failed') and c.available_at < v_before
        order by c.available_at
        limit p_limit)
      union all
      (select c.event_id
        from mdm.aa_webhook_delivery c
        where c.endpoint_id = e.id and c.status = 'dlq'
        order by c.event_id
        limit p_limit)) n
    cross join lateral (
      select c.event_id, c.endpoint_id
      from mdm.aa_webhook_delivery c
      where (c.event_id, c.endpoint_id) between (n.event_id, e.id) and (n.event_id, e.id)
        and c.status <> 'delivered'
        and coalesce(c.completed_at, c.available_at) < v_before
        and (c_tenant_ids is null
          or (select o.tenant_id from mdm.aa_outbox_event o where o.id = c.event_id) = any (c_tenant_ids))
      for update skip locked) l
    limit p_limit
  ),
  deleted as (
    delete from mdm.aa_webhook_delivery d
    using orphans o
    where (d.event_id, d.endpoint_id) between (o.event_id, o.endpoint_id) and (o.event_id, o.endpoint_id)
    returning d.event_id)
  select coalesce(array_agg(d.event_id), '{}')
  into v_events
  from deleted d;
  perform mdm._mark_events_dispatched(v_events);
  if cardinality(v_events) < p_limit then
    perform mdm._save_position('orphans', jsonb_build_object('from', v_ids[c_endpoints + 1]));
  end if;
  return cardinality(v_events);
end
$$;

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
