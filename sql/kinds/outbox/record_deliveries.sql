-- Once these results are committed, no crash repeats their posts.
create or replace function mdm.record_deliveries(p_job_id bigint, p_lease_no bigint, p_results jsonb)
returns int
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
declare
  v_events bigint[];
  v_endpoints uuid[];
  v_count int;
  v_endpoint_results jsonb;
begin
  perform mdm.require_isolation();
  perform mdm._claimed_job(p_job_id, p_lease_no, '{outbox_dispatch}');
  perform mdm.require_visible_rows(p_update => '{aa_outbox_event, aa_webhook_delivery, aa_webhook_endpoint}');
  if jsonb_typeof(p_results) is distinct from 'array' then
    perform mdm._refuse('MJ005', 'p_results must be a JSON array', null,
      'Pass [{"event_id": 1, "endpoint_id": "...", "status": 200, "error": null}]; '
      'status null = no answer, error null = delivered.');
  end if;
  v_endpoint_results := mdm._without_repeated_failures(p_results);
  select count(*), array_agg(distinct s.event_id), array_agg(distinct s.endpoint_id)
  into v_count, v_events, v_endpoints
  from mdm._store_deliveries(p_job_id, p_lease_no, p_results) s;

  -- Release the deliveries that were not posted.
  update mdm.aa_webhook_delivery d
  set job_id = null,
    lease_no = null
  from jsonb_to_recordset(p_results) as r (event_id bigint, endpoint_id uuid, status int, error text)
  where r.status is null
    and r.error is null
    and (d.event_id, d.endpoint_id) between (r.event_id, r.endpoint_id) and (r.event_id, r.endpoint_id)
    and (d.job_id, d.lease_no) is not distinct from (p_job_id, p_lease_no);

  perform mdm._update_endpoints(v_endpoints, v_endpoint_results);
  perform mdm._mark_events_dispatched(v_events);
  return v_count;
end
$$;

comment on function mdm.record_deliveries(bigint, bigint, jsonb) is
  'Records the results of deliveries claimed under this lease, and returns their number. p_results is an array of '
  '{event_id, endpoint_id, status, error}, optionally with retry_after in seconds. A null status means that there was '
  'no response, and a null error that the event was delivered. If both are null, it was not posted. Failures follow '
  'the retry settings of outbox_dispatch. The endpoint is paused after no response, a 429, 502 or 504, or a 503 with '
  'retry_after. A delivery that keeps failing without retry_after pauses it only the first time. A 410 disables the '
  'endpoint. Errors: MJ001 lease lost, MJ005 not an array or wrong job kind.';
