-- The result of a released function cannot grow, so claim_webhooks has the details.
create or replace function mdm.claim_deliveries(
  p_job_id bigint,
  p_lease_no bigint,
  p_limit int default 8,
  p_per_endpoint int default 4)
returns table (event_id bigint, endpoint_id uuid, url text, secret text, webhook_id text, body text)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  perform mdm.require_isolation();
  return query
  select c.event_id, c.endpoint_id, c.url, c.secret, c.webhook_id, c.body
  from mdm.claim_webhooks(p_job_id, p_lease_no, p_limit, p_per_endpoint) c;
end
$$;

comment on function mdm.claim_deliveries(bigint, bigint, int, int) is
  'Like claim_webhooks, but without the column details, and so without the endpoint''s headers. Errors: MJ001 lease '
  'lost, MJ005 limit outside 1 to 1,000 or wrong job kind.';
