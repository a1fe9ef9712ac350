-- Plans one batch of new events, and returns the endpoints that may have due deliveries, each with the time from which
-- to search them. Also returns whether it has searched everything, and whether more new events may be left.
--
-- Until a vacuum, finished events and deliveries leave entries at the start of their indexes, and a search from there
-- would slow down as the job goes on. So a search of everything saves, in a setting of the session, where it found the
-- first new event and each endpoint's first delivery. For the next second, calls under the same lease start at those
-- positions. They can miss a row that has appeared before a position since, so p_whole forces a search of everything.
create or replace function mdm._advance_outbox_scan(
  p_lease_no bigint,
  p_limit int,
  p_whole boolean,
  out o_endpoint_ids uuid[],
  out o_starts timestamptz[],
  out o_is_whole boolean,
  out o_has_more boolean)
returns record
language plpgsql
as $$
declare
  c_setting constant text := 'mdm.outbox_scan';
  c_lifetime constant interval := interval '1 second';
  c_remembered constant int := greatest(p_limit, 500);
  c_now constant timestamptz := clock_timestamp();
  v_last record;
  v_batch record;
  v_began_at timestamptz;
  v_waiting_ids uuid[];
  v_locked_ids uuid[];
begin
  select s.lease_no, s.began_at, s.event_from, s.search_after, s.endpoint_ids, s.starts
  into v_last
  from jsonb_to_record(coalesce(nullif(current_setting(c_setting, true), ''), '{}')::jsonb) s (
    lease_no bigint, began_at timestamptz, event_from bigint, search_after bigint, endpoint_ids uuid[],
    starts timestamptz[]);
  o_is_whole := p_whole
    or (v_last.lease_no = p_lease_no and c_now between v_last.began_at and v_last.began_at + c_lifetime) is not true;

  v_batch := mdm._plan_events(case when not o_is_whole then v_last.event_from end, v_last.search_after);
  o_has_more := v_batch.o_has_more;
  if o_is_whole then
    v_began_at := clock_timestamp();
    select array_agg(w.id), array_agg(w.id) filter (where w.is_due), array_agg(w.first_at) filter (where w.is_due)
    into v_waiting_ids, o_endpoint_ids, o_starts
    from (
      select e.id, e.first_at, greatest(e.first_at, e.paused_until) <= v_began_at + c_lifetime as is_due
      from mdm._waiting_endpoints() e
      where e.enabled
      order by e.first_at, e.id) w;
    perform mdm._delete_gone_marks(v_waiting_ids);
    -- A claim would try to lock every delivery of an endpoint that is being deleted.
    v_locked_ids := mdm._try_lock_endpoints(o_endpoint_ids);
    if v_locked_ids <> '{}' then
      select array_agg(u.id), array_agg(u.start_at)
      into o_endpoint_ids, o_starts
      from unnest(o_endpoint_ids, o_starts) u (id, start_at)
      where u.id <> all (v_locked_ids);
    end if;
  else
    v_began_at := v_last.began_at;
    select v_last.endpoint_ids || array_agg(n.id), v_last.starts || array_agg(c_now)
    into o_endpoint_ids, o_starts
    from unnest(v_batch.o_endpoint_ids) n (id)
    where n.id not in (select unnest(v_last.endpoint_ids));
  end if;

  -- Each claim parses this, so it has only the first endpoints. The next search of everything finds the others.
  perform set_config(c_setting, jsonb_build_object(
    'lease_no', p_lease_no, 'began_at', v_began_at,
    'event_from', v_batch.o_from, 'search_after', v_batch.o_search_after,
    'endpoint_ids', o_endpoint_ids[:c_remembered], 'starts', o_starts[:c_remembered])::text, false);
end
$$;
