-- What a request takes from its endpoint and its event. The planner inlines the functions that return a table.

-- Returns an endpoint. Its headers and max_concurrency are NULL if the platform's table lacks that column, or has it
-- with another type. A max_concurrency below 1 counts as none.
-- The two names are unqualified on purpose: where the table has no such column, they refer to the outer row of NULLs.
-- So a platform can add or drop them at any time. to_jsonb accepts every type, which a cast would not.
create or replace function mdm._read_endpoint(p_endpoint_id uuid)
returns table (
  tenant_id uuid, url text, secret text, enabled boolean, failures int, paused_until timestamptz, headers jsonb,
  max_concurrency int)
language sql
stable
parallel safe
as $$
  select w.*
  from (select null::jsonb, null::int) absent (headers, max_concurrency)
  cross join lateral (
    select e.tenant_id::uuid,
      -- A pasted URL loses the white space around it, and the line breaks and invisible characters in it.
      regexp_replace(e.url::text collate ucs_basic,
        E'^[^!-~]+|[\\t\\n\\r\\u200b\\ufeff]|'
        '[\\s\\u00a0\\u2000-\\u200f\\u2028-\\u202f\\u2060\\u3000\\ufeff]+$', '', 'g'),
      e.secret::text, e.enabled::boolean, e.failures::int,
      e.paused_until::timestamptz,
      case when pg_typeof(headers) = 'jsonb'::regtype then to_jsonb(headers) end,
      case when pg_typeof(max_concurrency) = 'int'::regtype and to_jsonb(max_concurrency) > '0'
        then to_jsonb(max_concurrency)::int
      end
    from mdm.aa_webhook_endpoint e
    where e.id = p_endpoint_id
    offset 0) w;
$$;

-- Returns {"headers": ...} if an endpoint with this URL may send these headers, {"error": ...} if it may not, and NULL
-- if there are none.
-- Unless p_is_strict, this skips reserved names and anything but an object. A platform's column may hold those for a
-- sender of its own, and its endpoints work without them. A malformed header is always an error, because a consumer
-- may discard a request that lacks its token.
-- The error quotes no value, and no malformed name, which may be a whole header line.
create or replace function mdm._check_endpoint_headers(p_url text, p_headers jsonb, p_is_strict boolean)
returns jsonb
language plpgsql
stable
parallel safe
as $$
declare
  c_max_bytes constant int := 8192;
  c_reserved constant text :=
    '^((webhook|content|proxy)-.*|host|connection|keep-alive|te|trailers?|transfer-encoding|upgrade|expect)$';
  v_headers jsonb;
  v_error text;
begin
  if p_headers is null or p_headers in ('null', '{}', '[]') then
    return null;
  elsif jsonb_typeof(p_headers) <> 'object' then
    v_error := case when p_is_strict then 'they must be a JSON object of names and values' end;
  elsif octet_length(p_headers::text) > c_max_bytes then
    v_error := format('they must not exceed %s bytes', c_max_bytes);
  else
    select jsonb_object_agg(h.key, h.value), coalesce(
      min(case
        when h.key !~ '^[A-Za-z0-9!#$%&*+.^_`|~''-]+$'
          then 'a name must look like X-Api-Key, without spaces, colons or line breaks'
        when n.name ~ c_reserved then h.key || ' is reserved, so remove it'
        when n.name = 'authorization' and p_url ~ '^[^/]*//[^/?#]+@'
          then 'use either Authorization or credentials in the URL'
        when jsonb_typeof(h.value) <> 'string' or h.value #>> '{}' ~ '[^ -~]'
          then 'the value of ' || h.key || ' must be a string of printable ASCII, without line breaks'
      end),
      case when count(distinct n.name) < count(*) then 'two names differ only in case, so remove one' end)
    into v_headers, v_error
    from jsonb_each(p_headers) h
    -- The collation of the type name is C. In a Turkish database, the lower case of I is not i.
    cross join lateral (select lower(h.key || ''::name)) n (name)
    where p_is_strict or n.name !~ c_reserved;
  end if;
  return case
    when v_error is not null then jsonb_build_object('error', 'the endpoint has invalid headers: ' || v_error)
    when v_headers is not null then jsonb_build_object('headers', v_headers)
  end;
end
$$;

-- Returns the webhook-id and the body of an event.
-- Event numbers repeat after a point-in-time restore, and consumers drop IDs that they have seen, so the ID includes
-- the time. An event that was planned before p_cutover may have been posted without it, and keeps that ID.
-- to_char returns NULL for an infinite time, which leaves an ID without the time, and a null timestamp.
create or replace function mdm._render_event(p_event_id bigint, p_cutover timestamptz)
returns table (webhook_id text, body text)
language sql
stable
parallel safe
as $$
  select i.webhook_id,
    jsonb_build_object(
      'id', i.webhook_id, 'type', o.event_type, 'tenant_id', o.tenant_id,
      'object_type', o.object_type, 'object_id', o.object_id,
      'timestamp', to_char(o.created_at at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'), 'data', o.payload)::text
  from mdm.aa_outbox_event o
  cross join lateral (
    select 'evt_' || o.id || coalesce(
      case when o.planned_at >= p_cutover then to_char(o.created_at at time zone 'UTC', '_YYYYMMDDHH24MISSUS') end, '')
  ) i (webhook_id)
  where o.id = p_event_id
  offset 0;
$$;
