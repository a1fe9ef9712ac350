-- The result of a released function cannot name the results that it has left out, so this waits for locked endpoints.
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
  v_locked_ids uuid[];
begin
  perform mdm.require_isolation();
  perform mdm._claimed_job(p_job_id, p_lease_no, '{outbox_dispatch}');
  perform mdm.require_visible_rows(p_update => '{aa_outbox_event, aa_webhook_delivery, aa_webhook_endpoint}');
  perform mdm._check_results(p_results);
  -- A delete that cascades locks an endpoint before its deliveries, and an ORM's delete locks the deliveries first. So
  -- try both without waiting. If that fails, free all of them, and wait for the rows that the delete has locked first.
  -- The endpoints are tried first, because a cascade may hold deliveries too. An ORM's delete that has not reached the
  -- endpoint yet can still deadlock with _record_results, which holds some deliveries while it waits for others.
  begin
    v_locked_ids := mdm._try_lock_endpoints(
      array(select distinct r.endpoint_id from mdm._held_results(p_job_id, p_lease_no, p_results) r));
    if v_locked_ids <> '{}' then
      raise lock_not_available using hint = 'The handler below waits for the endpoints.';
    end if;
    perform
    from mdm._held_results(p_job_id, p_lease_no, p_results) r
    cross join lateral (
      select
      from mdm.aa_webhook_delivery d
      where (d.event_id, d.endpoint_id) between (r.event_id, r.endpoint_id) and (r.event_id, r.endpoint_id)
      for no key update nowait) locked;
  exception
    when lock_not_available then
      if v_locked_ids <> '{}' then  -- otherwise _record_results waits for the deliveries
        perform from mdm.aa_webhook_endpoint w where w.id = any (v_locked_ids) order by w.id for key share;
      end if;
  end;
  return mdm._record_results(p_job_id, p_lease_no, p_results);
end
$$;

comment on function mdm.record_deliveries(bigint, bigint, jsonb) is
  'Records the results of deliveries claimed under this lease, and returns their number. p_results is an array of '
  '{event_id, endpoint_id, status, error}, optionally with retry_after in seconds. A null status means that there was '
  'no response, and a null error that the event was delivered. If both are null, it was not posted. Failures follow '
  'the retry settings of outbox_dispatch. The endpoint is paused after no response, a 429, 502 or 504, or a 503 with '
  'retry_after. A delivery that keeps failing without retry_after pauses it only the first time. A 410 disables the '
  'endpoint. Waits for a transaction that deletes one of the endpoints, which record_webhooks does not. Errors: MJ001 '
  'lease lost, MJ005 not an array or wrong job kind.';
