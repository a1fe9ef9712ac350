-- The rates and holds of webhooks. A job posts for many tenants, so they apply to its posts, retries included.

-- Returns how many posts the whole kind (tenant_id is NULL) and each of these tenants may make, and from when they may
-- make one. That is infinity for a tenant that is held, or whose rate is 0. No row means no limit.
create or replace function mdm._webhook_tokens(p_tenant_ids uuid[])
returns table (tenant_id uuid, tokens int, ready_at timestamptz)
language plpgsql
set jit = off
as $$
#variable_conflict use_column
declare
  c_tenant_ids constant uuid[] := array(select distinct unnest(p_tenant_ids));
begin
  if c_tenant_ids = '{}' then
    return;
  end if;
  return query
  select l.tenant_id, min(l.tokens), max(l.ready_at)
  from (
    select t.tenant_id, t.tokens, t.ready_at from mdm.get_tokens('outbox_dispatch', c_tenant_ids) t
    union all
    select t.id, 0, 'infinity'
    from mdm.aa_job_kind k
    left join mdm.aa_job_shared_limit s on s.name = k.shared_limit
    cross join unnest(c_tenant_ids) t (id)
    where k.job_kind = 'outbox_dispatch'
      and (k.tenant_max_running <> '{}' or s.tenant_max_running <> '{}')
      and '0' in (k.tenant_max_running ->> t.id::text, s.tenant_max_running ->> t.id::text)) l
  group by l.tenant_id;
end
$$;

-- Returns what keeps back a tenant's posts until an operator acts or a pause ends, for each tenant that has an endpoint
-- and that the login may see.
create or replace function mdm._webhook_holds()
returns table (tenant_id uuid, reason text)
language plpgsql
set jit = off
as $$
#variable_conflict use_column
declare
  c_bound constant uuid[] := mdm.bound_tenants();
  c_tenant_ids constant uuid[] := array(
    select distinct w.tenant_id::uuid
    from mdm.aa_webhook_endpoint w
    where c_bound is null or w.tenant_id = any (c_bound));
begin
  return query
  select t.id, r.reason
  from mdm.job_kind_settings('{outbox_dispatch}') s
  cross join lateral (
    values (s.paused, 'kind paused'), (not mdm._is_enabled('outbox_dispatch'), 'kind disabled')) r (applies, reason)
  cross join unnest(c_tenant_ids) t (id)
  where r.applies
  union all
  select t.tenant_id, 'tenant held' from mdm._webhook_tokens(c_tenant_ids) t where t.ready_at = 'infinity';
end
$$;

-- Returns when the worker's own limit allows its next post, or NULL unless it has one.
-- The worker says so for one transaction: see the comment on claim_webhooks.
create or replace function mdm._webhook_cap_ready_at()
returns timestamptz
language sql
as $$
  select clock_timestamp() + nullif(current_setting('mdm.webhook_cap_seconds', true), '')::float8 * interval '1 second';
$$;

-- Locks the due deliveries of a search (see _scan_outbox) that the limits allow, and returns the first p_limit.
-- tenant_id is NULL for a post that needs no token.
--
-- Normally the oldest come first. A limit for all tenants together would then go to the one with the longest backlog.
-- So under such a limit the tenants take turns, in a random order because a claim may get a single token.
--
-- A worker hands back what it has claimed for a quick endpoint that turns slow, and those tokens are lost. So such an
-- endpoint gets only as many as its rates regain in a second.
create or replace function mdm._lock_allowed_deliveries(
  p_job_id bigint,
  p_limit int,
  p_per_endpoint int,
  p_endpoint_ids uuid[],
  p_starts timestamptz[],
  p_tenant_ids uuid[],
  p_tokens jsonb)
returns table (event_id bigint, endpoint_id uuid, tenant_id uuid, place bigint)
language plpgsql
set jit = off
as $$
#variable_conflict use_column
declare
  c_takes_turns constant boolean := p_tokens ? 'kind' or mdm._webhook_cap_ready_at() is not null;
  c_limit constant int := least(p_limit, (p_tokens ->> 'kind')::int);
  c_quick constant jsonb := nullif(current_setting('mdm.webhook_quick_endpoints', true), '')::jsonb;
begin
  if p_tokens = '{}' and not c_takes_turns then
    return query
    select d.event_id, d.endpoint_id, null::uuid, row_number() over (order by d.available_at, d.event_id, d.endpoint_id)
    from mdm._lock_due_deliveries(p_job_id, p_limit, p_per_endpoint, p_endpoint_ids, p_starts, c_quick, null) d
    order by 4
    limit p_limit;
    return;
  end if;
  return query
  with groups as materialized (
    select g.tenant_id, least(c_limit, (p_tokens ->> g.tenant_id::text)::int) as posts,
      array_agg(u.id order by u.n) as endpoint_ids, array_agg(u.start_at order by u.n) as starts
    from unnest(p_endpoint_ids, p_starts, p_tenant_ids) with ordinality u (id, start_at, tenant_id, n)
    cross join lateral (
      select case when c_takes_turns or p_tokens ? u.tenant_id::text then u.tenant_id end) g (tenant_id)
    where (p_tokens ->> u.tenant_id::text) is distinct from '0'
    group by g.tenant_id
    order by case when c_takes_turns then random() else min(u.n) end
  ),
  locked as materialized (
    select g.tenant_id, d.event_ids, d.endpoint_ids, d.times
    from groups g
    cross join lateral (
      select array_agg(f.event_id) as event_ids, array_agg(f.endpoint_id) as endpoint_ids,
        array_agg(f.available_at) as times
      from (
        select l.*
        from mdm._lock_due_deliveries(p_job_id, g.posts, p_per_endpoint, g.endpoint_ids, g.starts, c_quick, case
          when g.posts <= p_per_endpoint then 0  -- too few to be worth reading the rates
          when g.tenant_id is not null
            then floor(least(mdm.get_token_rate('outbox_dispatch', g.tenant_id), 1000))::int
        end) l
        order by l.available_at, l.event_id
        limit g.posts) f) d
    where d.event_ids is not null
    limit c_limit
  )
  select d.event_id, d.endpoint_id, l.tenant_id,
    row_number() over (order by case when c_takes_turns then d.turn end, d.available_at, d.event_id, d.endpoint_id)
  from locked l
  cross join unnest(l.event_ids, l.endpoint_ids, l.times) with ordinality d (event_id, endpoint_id, available_at, turn)
  order by 4
  limit c_limit;
end
$$;
