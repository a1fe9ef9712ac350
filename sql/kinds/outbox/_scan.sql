-- Plans one batch of new events, and returns the endpoints of these tenants (NULL = all) that may have due deliveries,
-- each with its tenant and the time from which to search them. Held tenants are left out. Also returns:
--   o_tokens     the posts that rates allow, as {tenant or "kind": number}
--   o_is_whole   it has searched everything
--   o_is_cut     the last search of everything found more endpoints than the session remembers
--   o_has_more   more new events may be left
--
-- Until a vacuum, finished events and deliveries leave entries at the start of their indexes, and a search from there
-- would slow down as the job goes on. So a search of everything saves, in a setting of the session, where it found the
-- first new event and each endpoint's first delivery. For the next second, calls under the same lease start at those
-- positions. They can miss a row that has appeared before a position since, so p_afresh names what to search from the
-- start: "nothing", "events" or "everything".
create or replace function mdm._scan_outbox(
  p_lease_no bigint,
  p_limit int,
  p_tenant_ids uuid[],
  p_afresh text,
  out o_endpoint_ids uuid[],
  out o_starts timestamptz[],
  out o_tenant_ids uuid[],
  out o_tokens jsonb,
  out o_is_whole boolean,
  out o_is_cut boolean,
  out o_has_more boolean)
returns record
language plpgsql
as $$
declare
  c_setting constant text := 'mdm.outbox_scan';
  c_lifetime constant interval := interval '1 second';
  c_remembered constant int := greatest(p_limit, 500);
  c_remembered_with_rate constant int := 50;
  c_now constant timestamptz := clock_timestamp();
  v_last record;
  v_batch record;
  v_began_at timestamptz;
  v_waiting_ids uuid[];
  v_locked_ids uuid[] := array[]::uuid[];
  v_held_ids uuid[];
  v_kept record;
begin
  select s.lease_no, s.began_at, s.event_from, s.search_after, s.endpoint_ids, s.starts, s.tenant_ids, s.is_cut
  into v_last
  from jsonb_to_record(coalesce(nullif(current_setting(c_setting, true), ''), '{}')::jsonb) s (
    lease_no bigint, began_at timestamptz, event_from bigint, search_after bigint, endpoint_ids uuid[],
    starts timestamptz[], tenant_ids uuid[], is_cut boolean);
  -- During an upgrade, the setting may lack is_cut and the tenants.
  o_is_whole := p_afresh = 'everything' or v_last.is_cut is null
    or (v_last.lease_no = p_lease_no and c_now between v_last.began_at and v_last.began_at + c_lifetime) is not true;

  v_batch := mdm._plan_events(
    case when not o_is_whole and p_afresh = 'nothing' then v_last.event_from end, v_last.search_after);
  o_has_more := v_batch.o_has_more;
  if o_is_whole then
    v_began_at := clock_timestamp();
    select array_agg(w.id), array_agg(w.id) filter (where w.is_due), array_agg(w.first_at) filter (where w.is_due),
      array_agg(w.tenant_id) filter (where w.is_due)
    into v_waiting_ids, o_endpoint_ids, o_starts, o_tenant_ids
    from (
      select e.id, e.first_at, e.tenant_id, greatest(e.first_at, e.paused_until) <= v_began_at + c_lifetime as is_due
      from mdm._open_endpoints(p_tenant_ids) e
      where e.enabled
      order by e.first_at, e.id) w;
    perform mdm._delete_gone_marks(v_waiting_ids);
  else
    v_began_at := v_last.began_at;
    select v_last.endpoint_ids || array_agg(n.id), v_last.starts || array_agg(c_now),
      v_last.tenant_ids || array_agg(w.tenant_id)
    into o_endpoint_ids, o_starts, o_tenant_ids
    from unnest(v_batch.o_endpoint_ids) n (id)
    cross join lateral (select e.tenant_id::uuid from mdm.aa_webhook_endpoint e where e.id = n.id offset 0) w
    where n.id not in (select unnest(v_last.endpoint_ids))
      and (p_tenant_ids is null or w.tenant_id = any (p_tenant_ids));
  end if;

  select coalesce(jsonb_object_agg(coalesce(t.tenant_id::text, 'kind'), t.tokens), '{}'),
    coalesce(array_agg(t.tenant_id) filter (where t.ready_at = 'infinity' and t.tenant_id is not null), '{}')
  into o_tokens, v_held_ids
  from mdm._webhook_tokens(o_tenant_ids) t;
  if o_is_whole then
    -- A claim would try to lock every delivery of an endpoint that is being deleted.
    v_locked_ids := mdm._try_lock_endpoints(array(
      select u.id from unnest(o_endpoint_ids, o_tenant_ids) u (id, tenant_id) where u.tenant_id <> all (v_held_ids)));
  end if;
  if v_locked_ids <> '{}' or v_held_ids <> '{}' then
    o_tokens := o_tokens - v_held_ids::text[];
    select array_agg(u.id), array_agg(u.start_at), array_agg(u.tenant_id)
    into o_endpoint_ids, o_starts, o_tenant_ids
    from unnest(o_endpoint_ids, o_starts, o_tenant_ids) u (id, start_at, tenant_id)
    where u.id <> all (v_locked_ids)
      and u.tenant_id <> all (v_held_ids);
  end if;

  -- Each claim parses this, so it has only the first endpoints. The next search of everything finds the others.
  -- A tenant with a rate needs few, and must not crowd out those of other tenants.
  if o_tokens = '{}' then
    select o_endpoint_ids as endpoint_ids, o_starts as starts, o_tenant_ids as tenant_ids into v_kept;
  else
    select array_agg(e.id order by e.n) as endpoint_ids, array_agg(e.start_at order by e.n) as starts,
      array_agg(e.tenant_id order by e.n) as tenant_ids
    into v_kept
    from (
      select u.*, row_number() over (partition by u.tenant_id order by u.n) as turn
      from unnest(o_endpoint_ids, o_starts, o_tenant_ids) with ordinality u (id, start_at, tenant_id, n)) e
    where e.turn <= c_remembered_with_rate
      or not o_tokens ?| array['kind', e.tenant_id::text];
  end if;
  o_is_cut := (cardinality(v_kept.endpoint_ids) > c_remembered or (not o_is_whole and v_last.is_cut)) is true;
  perform set_config(c_setting, jsonb_build_object(
    'lease_no', p_lease_no, 'began_at', v_began_at, 'is_cut', o_is_cut,
    'event_from', v_batch.o_from, 'search_after', v_batch.o_search_after,
    'endpoint_ids', v_kept.endpoint_ids[:c_remembered], 'starts', v_kept.starts[:c_remembered],
    'tenant_ids', v_kept.tenant_ids[:c_remembered])::text, false);
end
$$;
