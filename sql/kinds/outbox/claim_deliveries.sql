-- Claims deliveries in a short transaction of their own, so that nothing is locked while the handler posts. They belong
-- to the job's lease, and are free again if the job loses it. A tenant-bound login claims only for its tenants'
-- endpoints.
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
set enable_hashjoin = off
set enable_mergejoin = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
#variable_conflict use_column
declare
  v_now timestamptz;
  v_planned int;
  v_cutover timestamptz;
  v_tenant_ids uuid[] := mdm.bound_tenants();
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
  perform mdm._delete_gone_marks();
  -- Create deliveries for 1,000 events at a time, until there is something to post.
  loop
    v_planned := mdm._create_deliveries(1000);
    v_now := clock_timestamp();
    -- The lookups are not plain joins: with the statistics of an emptied table, those would scan it once for each row.
    return query
    with due as materialized (
      select d.event_id, d.endpoint_id, d.available_at
      from mdm.aa_webhook_endpoint w
      cross join lateral (
        -- One job at a time posts to an endpoint. After a failure, the endpoint is probed with a single post.
        select case
            when bool_or(p.job_id <> p_job_id) then 0
            when w.failures > 0 then 1
            else coalesce(p_per_endpoint, 4)
          end - count(*) as posts
        from mdm.aa_webhook_delivery p
        left join lateral (
          select j.id, j.lease_no, j.claimed_at, j.completed_at from mdm.aa_job j where j.id = p.job_id
          offset 0) j on true
        where p.endpoint_id = w.id
          and p.job_id is not null
          -- The same test as mdm._holds_lease, without a function call for each row.
          and case when j.id is null then v_tenant_ids is not null
            else j.lease_no = p.lease_no and j.claimed_at is not null and j.completed_at is null end
      ) room
      cross join lateral (
        select c.event_id, c.endpoint_id, c.available_at
        from mdm.aa_webhook_delivery c
        where c.endpoint_id = w.id
          and c.status in ('pending', 'failed')
          and c.available_at <= v_now
          and not exists (
            select
            from mdm.aa_job j
            where j.id = c.job_id
              and j.lease_no = c.lease_no
              and j.claimed_at is not null
              and j.completed_at is null)
          and (v_tenant_ids is null or c.job_id is null or exists (select from mdm.aa_job j where j.id = c.job_id))
        order by c.available_at, c.event_id
        limit greatest(least(room.posts, coalesce(p_limit, 8)), 0)
        for no key update skip locked
      ) d
      where w.enabled
        and (w.paused_until is null or w.paused_until <= v_now)
        and (v_tenant_ids is null or w.tenant_id = any (v_tenant_ids))
      order by d.available_at, d.event_id
      limit coalesce(p_limit, 8)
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
      where d.event_id = any (array(select s.event_id from sized s))
        -- "is true" makes this a hash lookup.
        and ((d.event_id, d.endpoint_id) in (
          select s.event_id, s.endpoint_id from sized s where s.bytes_before < 8388608)) is true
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
    exit when found or v_planned < 1000;
  end loop;
end
$$;

comment on function mdm.claim_deliveries(bigint, bigint, int, int) is
  'Creates deliveries for new events and claims up to p_limit due ones under the job''s lease. The job holds at most '
  'p_per_endpoint per endpoint, or one after a pause. Skips endpoints that another job serves, and tenants that the '
  'login may not see. Sign and post body unchanged. Errors: MJ001 lease lost, MJ005 limit outside 1 to 1,000 or wrong '
  'job kind.';
