-- Tells the writer of an endpoint at once what would otherwise fail its deliveries. A writer needs no privilege on our
-- functions. Like _read_endpoint, this ignores a column of another type.
create or replace function mdm.check_webhook_endpoint()
returns trigger
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  c_error constant text := mdm._check_endpoint_headers(
    new.url, case when pg_typeof(new.headers) = 'jsonb'::regtype then to_jsonb(new.headers) end,
    p_is_strict => true) ->> 'error';
begin
  -- A row may be older than the trigger. Refusing to pause it would fail the job that serves all endpoints.
  if (new.url, new.headers, new.max_concurrency)::text = (old.url, old.headers, old.max_concurrency)::text then
    return new;
  end if;
  if c_error is not null then
    raise exception using errcode = 'MJ005', message = c_error,
      hint = 'Set headers to an object such as {"Authorization": "Bearer ..."}, or to NULL.';
  end if;
  if pg_typeof(new.max_concurrency) = 'int'::regtype and to_jsonb(new.max_concurrency) < '1' then
    raise exception using errcode = 'MJ005',
      message = format('max_concurrency must be at least 1, got %s', new.max_concurrency),
      hint = 'Use NULL for the runner''s limit. To hold back all requests, set paused_until.';
  end if;
  return new;
end
$$;

comment on function mdm.check_webhook_endpoint() is
  'Row trigger for an aa_webhook_endpoint that has the columns headers and max_concurrency. Refuses invalid values of '
  'either with SQLSTATE MJ005.';
