-- Claims deliveries in a short transaction of their own, so that nothing is locked while the handler posts. They belong
-- to the job's lease, and are free again if the job loses it. A tenant-bound login claims only for its tenants'
-- endpoints.
--
-- Until a vacuum, finished events and deliveries leave entries at the start of their indexes, and a search from there
-- would slow down as the job goes on. So the session remembers where each search began to find something, and the
-- same lease starts there for a second. That can miss what has changed meanwhile, so an empty result always comes from
-- a search of everything.
create or replace function mdm.claim_deliveries(
  p_job_id bigint,
  p_lease_no bigint,
  p_limit int default 8,
  p_per_endpoint int default 4)
returns table (event_id bigint, endpoint_id uuid, url text, secret text, webhook_id text, body text)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
-- A plan that was cached while the tables were empty must not scan them.
set enable_seqscan = off
-- Only an index scan marks the dead entries that it passes.
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
#variable_conflict use_column
declare
  c_most_batches constant int := 4;
  c_setting constant text := 'mdm.outbox_scan';
  c_lifetime constant interval := interval '1 second';
  c_limit constant int := coalesce(p_limit, 8);
  c_remembered constant int := greatest(c_limit, 500);
  v_scan record;
  v_is_whole boolean;
  v_planned_at timestamptz;
  v_batch record;
  v_waiting_ids uuid[];
  v_cutover timestamptz;
begin
  if coalesce(p_limit, 8) not between 1 and 1000 or coalesce(p_per_endpoint, 4) not between 1 and 1000 then
    perform mdm._refuse('MJ005', 'p_limit or p_per_endpoint is out of range',
      format('p_limit: %s, p_per_endpoint: %s', p_limit, p_per_endpoint), 'Use 1 to 1,000, or NULL for the default.');
  end if;
  perform mdm._claimed_job(p_job_id, p_lease_no, '{outbox_dispatch}');
  perform mdm.require_visible_rows(p_insert => '{aa_webhook_delivery}',
    p_update => '{aa_outbox_event, aa_webhook_delivery, aa_webhook_endpoint}');
  -- Serialize claims. That keeps each endpoint's count accurate, and an empty result then means that other jobs hold
  -- whatever is due.
  perform from mdm.aa_job_kind k where k.job_kind = 'outbox_dispatch' for no key update;
  -- Set by the first claim rather than by the migration, since runners keep posting during an upgrade.
  select c.cutover_at into v_cutover from mdm.aa_webhook_id_cutover c;
  if not found then
    insert into mdm.aa_webhook_id_cutover default values returning cutover_at into v_cutover;
  end if;
  select s.lease_no, s.began_at, s.event_from, s.search_after, s.endpoint_ids, s.starts
  into v_scan
  from jsonb_to_record(coalesce(nullif(current_setting(c_setting, true), ''), '{}')::jsonb) s (
    lease_no bigint, began_at timestamptz, event_from bigint, search_after bigint, endpoint_ids uuid[],
    starts timestamptz[]);
  v_is_whole := (v_scan.lease_no = p_lease_no
    and clock_timestamp() between v_scan.began_at and v_scan.began_at + c_lifetime) is not true;

  -- Plan one batch of events at a time, until there is something to post.
  for v_batch_no in 1 .. c_most_batches loop
    v_planned_at := clock_timestamp();
    v_batch := mdm._plan_events(case when not v_is_whole then v_scan.event_from end, v_scan.search_after);
    v_scan.event_from := v_batch.o_from;
    v_scan.search_after := v_batch.o_search_after;
    if v_is_whole then
      v_scan.lease_no := p_lease_no;
      v_scan.began_at := clock_timestamp();
      select array_agg(w.id), array_agg(w.id) filter (where w.is_due), array_agg(w.first_at) filter (where w.is_due)
      into v_waiting_ids, v_scan.endpoint_ids, v_scan.starts
      from (
        select e.id, e.first_at, greatest(e.first_at, e.paused_until) <= v_scan.began_at + c_lifetime as is_due
        from mdm._waiting_endpoints() e
        where e.enabled
        order by e.first_at, e.id) w;
      perform mdm._delete_gone_marks(v_waiting_ids);
    else
      select v_scan.endpoint_ids || array_agg(n.id), v_scan.starts || array_agg(v_planned_at)
      into v_scan.endpoint_ids, v_scan.starts
      from unnest(v_batch.o_endpoint_ids) n (id)
      where n.id not in (select unnest(v_scan.endpoint_ids));
    end if;
    -- Each claim parses this, so it has only the first endpoints. The next search of everything finds the others.
    perform set_config(c_setting, jsonb_build_object(
      'lease_no', v_scan.lease_no, 'began_at', v_scan.began_at,
      'event_from', v_scan.event_from, 'search_after', v_scan.search_after,
      'endpoint_ids', v_scan.endpoint_ids[:c_remembered], 'starts', v_scan.starts[:c_remembered])::text, false);

    return query
    with due as materialized (
      select d.event_id, d.endpoint_id, d.available_at
      from mdm._lock_due_deliveries(
        p_job_id, c_limit, coalesce(p_per_endpoint, 4), v_scan.endpoint_ids, v_scan.starts) d
      order by d.available_at, d.event_id
      limit c_limit
    ),
    -- Limit the total size, because the runner keeps all bodies in memory.
    sized as materialized (
      select d.event_id, d.endpoint_id,
        sum(pg_column_size(o.payload)) over (order by d.available_at, d.event_id, d.endpoint_id)
          - pg_column_size(o.payload) as bytes_before
      from due d
      cross join lateral (select e.payload from mdm.aa_outbox_event e where e.id = d.event_id offset 0) o
    ),
    taken as (
      update mdm.aa_webhook_delivery d
      set job_id = p_job_id,
        lease_no = p_lease_no
      from sized s
      where (d.event_id, d.endpoint_id) between (s.event_id, s.endpoint_id) and (s.event_id, s.endpoint_id)
        and s.bytes_before < 8388608
      returning d.event_id, d.endpoint_id, d.available_at
    )
    select t.event_id, t.endpoint_id, w.url, w.secret, i.webhook_id,
      jsonb_build_object(
        'id', i.webhook_id, 'type', o.event_type, 'tenant_id', o.tenant_id,
        'object_type', o.object_type, 'object_id', o.object_id,
        'timestamp', to_char(o.created_at at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'), 'data', o.payload)::text
    from (select event_id, endpoint_id from taken order by available_at, event_id, endpoint_id) t
    cross join lateral (select e.url, e.secret from mdm.aa_webhook_endpoint e where e.id = t.endpoint_id offset 0) w
    cross join lateral (
      select e.id, e.event_type, e.tenant_id, e.object_type, e.object_id, e.created_at, e.planned_at, e.payload
      from mdm.aa_outbox_event e
      where e.id = t.event_id
      offset 0) o
    -- Event numbers repeat after a point-in-time restore, and consumers drop IDs that they have seen, so the ID
    -- includes the time.
    cross join lateral (
      select 'evt_' || o.id
        || case when o.planned_at >= v_cutover then to_char(o.created_at at time zone 'UTC', '_YYYYMMDDHH24MISSUS')
          else '' end
    ) i (webhook_id);
    if found or (v_is_whole and not v_batch.o_has_more) then
      return;
    end if;
    v_is_whole := not v_batch.o_has_more;
  end loop;
  -- The caller takes an empty result for the end of its work, so another job must continue. If the caller is still
  -- waiting for posts, that job wakes it.
  perform mdm._enqueue_dispatch_unless_due();
end
$$;

comment on function mdm.claim_deliveries(bigint, bigint, int, int) is
  'Creates deliveries for new events and claims up to p_limit due ones under the job''s lease. The job holds at most '
  'p_per_endpoint per endpoint, or one after a pause. Skips endpoints that another job serves, and tenants that the '
  'login may not see. Sign and post body unchanged. If it finds nothing to post in about 4,000 new events, it returns '
  'no row, and ensures that another outbox_dispatch is due for the rest. Errors: MJ001 lease lost, MJ005 limit outside '
  '1 to 1,000 or wrong job kind.';
