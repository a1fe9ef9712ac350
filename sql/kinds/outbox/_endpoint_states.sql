-- Returns the state of each endpoint, as far as its waiting deliveries tell. Health checks call this often, so it reads
-- a bounded number of them: those with the latest available_at, which is where the ones in their backoff are.
create or replace function mdm._endpoint_states()
returns table (
  endpoint_id uuid, tenant_id uuid, tenant_name text, url text, state text, waiting bigint, dead bigint,
  last_error text)
language plpgsql
set enable_seqscan = off
set enable_bitmapscan = off
set jit = off
as $$
#variable_conflict use_column
declare
  c_max_count constant int := 1000;
  -- With the default backoff, the third failure comes within two minutes.
  c_failures constant int := 3;
  c_long_pause constant interval := interval '5 minutes';
  v_tenant_ids uuid[] := mdm.bound_tenants();
begin
  perform mdm.require_visible_rows('{aa_webhook_delivery, aa_webhook_endpoint}');
  return query
  select w.id, w.tenant_id, t.name::text, mdm.visible_url(w.url),
    case
      when not w.enabled and exists (select from mdm.aa_webhook_gone g where g.endpoint_id = w.id) then 'disabled'
      when not w.enabled then 'off'
      -- A pause after a response counts a failure, and always has an end.
      when w.paused_until > clock_timestamp() + c_long_pause and (w.failures = 0 or w.paused_until = 'infinity')
        then 'paused'
      when unsent.deliveries > 0 and greatest(w.failures, unsent.attempts) >= c_failures then 'failing'
      when unsent.deliveries > 0 and w.paused_until > clock_timestamp() + c_long_pause then 'failing'
      else 'ok'
    end,
    unsent.deliveries, dlq.deliveries, unsent.last_error::text
  from mdm.aa_webhook_endpoint w
  left join mdm.aa_tenant t on t.id = w.tenant_id
  cross join lateral (
    select count(*) as deliveries, max(d.attempts) as attempts,
      (array_agg(d.last_error order by d.available_at desc) filter (where d.attempts > 0))[1] as last_error
    from (
      select c.attempts, c.last_error, c.available_at
      from mdm.aa_webhook_delivery c
      where c.endpoint_id = w.id
        and c.status in ('pending', 'failed')
      order by c.available_at desc
      limit c_max_count) d
  ) unsent
  cross join lateral (
    select count(*) as deliveries
    from (
      select
      from mdm.aa_webhook_delivery c
      where c.endpoint_id = w.id
        and c.status = 'dlq'
      order by c.event_id
      limit c_max_count) d
  ) dlq
  where v_tenant_ids is null or w.tenant_id = any (v_tenant_ids);
end
$$;

-- Returns the error of an endpoint's newest dead delivery, or NULL if a later event has been delivered.
-- No index has an endpoint's deliveries in order. Those of a quiet endpoint are all read. A busy one is searched for in
-- the primary key, from the dead event on, which ends at its first success.
create or replace function mdm._final_error(p_endpoint_id uuid)
returns text
language plpgsql
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_few constant int := 1000;
  v_event_id bigint;
  v_error text;
  v_read int;
  v_has_recovered boolean;
begin
  select c.event_id, coalesce(c.last_error::text, '')
  into v_event_id, v_error
  from mdm.aa_webhook_delivery c
  where c.endpoint_id = p_endpoint_id
    and c.status = 'dlq'
  order by c.event_id desc
  limit 1;
  -- Unlike "=", the range and its order keep the planner from searching the whole primary key.
  select count(*), bool_or(d.status = 'delivered' and d.event_id > v_event_id)
  into v_read, v_has_recovered
  from (
    select c.status, c.event_id
    from mdm.aa_webhook_delivery c
    where c.endpoint_id between p_endpoint_id and p_endpoint_id
    order by c.endpoint_id
    limit c_few + 1) d;
  if v_read > c_few and not v_has_recovered then
    perform
    from mdm.aa_webhook_delivery c
    where c.endpoint_id = p_endpoint_id
      and c.event_id > v_event_id
      and c.status = 'delivered'
    order by c.event_id
    limit 1;
    v_has_recovered := found;
  end if;
  return case when not v_has_recovered then v_error end;
end
$$;
