-- Checks the lock keys and tenant limits whose jobs have just changed, and wakes their next jobs. Those jobs are parked
-- (hidden from claims, see _parking.sql), and would otherwise have to wait until the periodic sweep over all limits
-- (_sweep.sql) gets to them. Start reading at _serve_wake_ups, the last function. Writes aa_job, aa_job_wake_up and
-- aa_job_wake_up_scan.
--
-- A transaction that frees a key or slot cannot reliably wake the next job itself, because it does not see other open
-- transactions: a claim may be parking that job, or a second completion may be freeing another slot. So every change to
-- a limit's jobs, parking included, also leaves a "request": a row of aa_job_wake_up with the limit's name
-- (_request_wake_ups). A request commits together with its change. A later claim "serves" it, by deleting the request
-- and then reading the limit's state. So the claim that serves the request of the last change to commit sees all the
-- other changes too. Parking leaves no request if a lock ensures that another change, with a request of its own,
-- commits later (_lock_jobs_ahead).
--
-- A request only says where to look. An extra request is harmless, and the sweep makes up for one that is lost.
--
-- Rejected: locking the limit in each completion. A completion would have to wait for claims, and while its transaction
-- stayed open, it would stop all other keys that hash to the same lock. Also rejected: keeping a list of recently
-- changed keys in the session. That list is lost behind a connection pooler, and misses a change that commits late.

-- Returns where a binding's last complete scan for requests ended: its latest row of aa_job_wake_up_scan, or NULL.
-- A scan for requests normally starts at the oldest, which is slow in two cases. While an old snapshot is open, as
-- during a backup, the requests that were served stay behind as dead index entries. And a login that row-level security
-- restricts to a set of tenants (its "binding") has to read past the requests of other tenants, which pile up if those
-- have no worker. In both cases, a scan starts where the last complete scan ended.
--
-- All sessions of a binding share that position, because a new session would otherwise have to read from the start. A
-- position that is ahead of this server's transaction IDs was restored from another server, and is ignored.
create or replace function mdm._last_wake_up_scan(p_binding bigint)
returns mdm.aa_job_wake_up_scan
language plpgsql
as $$
declare
  c_now constant timestamptz := clock_timestamp();
begin
  return (
    select s
    from mdm.aa_job_wake_up_scan s
    where s.binding = p_binding
      and s.scanned_at <= c_now
      and s.since_xid <= pg_snapshot_xmax(pg_current_snapshot())
    order by s.scanned_at desc
    limit 1);
end
$$;

-- Records that all of a binding's requests that are visible in p_snapshot have been served.
-- The position consists of p_snapshot's xmax and the transactions that it lists as open. The next scan reads only the
-- requests of those transactions, and of all from xmax on. So p_snapshot must have been taken before the scan that has
-- just ended. That scan has not served the requests of its own transaction, which a snapshot does not list as open, so
-- this function adds it to the open ones. Earlier positions are not deleted here, because the old snapshot would keep
-- their rows anyway.
create or replace function mdm._store_wake_up_scan(p_binding bigint, p_snapshot pg_snapshot)
returns void
language plpgsql
as $$
begin
  insert into mdm.aa_job_wake_up_scan (binding, scanned_at, since_xid, open_xids)
  values (p_binding, clock_timestamp(), pg_snapshot_xmax(p_snapshot),
    array(select pg_snapshot_xip(p_snapshot)) || pg_current_xact_id())
  on conflict do nothing;
end
$$;

-- Deletes up to p_limit rows of aa_job_wake_up_scan, unless an old snapshot is still open, and returns how many.
-- Maintenance calls this.
create or replace function mdm._drop_wake_up_scans(p_limit int)
returns int
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_count int;
begin
  if (mdm._current_horizon()).is_held then
    return 0;
  end if;
  delete from mdm.aa_job_wake_up_scan d
  where d.ctid = any (array(
    select s.ctid
    from mdm.aa_job_wake_up_scan s
    order by s.binding, s.scanned_at
    limit p_limit
    for update skip locked));
  get diagnostics v_count = row_count;
  return v_count;
end
$$;

-- Deletes a batch of the oldest requests, and returns one job to represent each requested lock key or tenant limit that
-- may have a job to wake. Also returns whether more requests may be left.
-- The scan starts at p_scan (NULL = the oldest request), and skips locked rows. p_is_held says whether an old snapshot
-- is open. Most of the requested limits have no waiting job, and finding that out costs one index lookup.
--
-- A login that is restricted to some tenants takes only their requests, because it can wake no other jobs. No
-- transaction takes its own requests, because those have to be checked after its commit.
create or replace function mdm._take_wake_ups(
  p_scan mdm.aa_job_wake_up_scan,
  p_is_held boolean,
  out o_has_more boolean,
  out o_key_jobs bigint[],
  out o_tenant_jobs bigint[])
returns record
language plpgsql
as $$
declare
  c_batch_size constant int := 128;
  c_last_xid constant xid8 := xid8 '9223372036854775807';
  c_own_xid constant xid8 := pg_current_xact_id_if_assigned();
  c_bound constant uuid[] := mdm.bound_tenants();
  v_names text[];
  v_tenant_ids uuid[];
begin
  with taken as (
    delete from mdm.aa_job_wake_up d
    where d.ctid = any (array(
      select n.ctid
      from (
        select o.xid, o.xid from unnest(p_scan.open_xids) o (xid) where o.xid < p_scan.since_xid
        union all
        select coalesce(p_scan.since_xid, '0'), c_last_xid) x (low, high)
      cross join lateral (
        select r.ctid
        from mdm.aa_job_wake_up r
        where r.xid between x.low and x.high
          and r.xid is distinct from c_own_xid
          and (c_bound is null or r.tenant_id = any (c_bound))
        order by r.xid
        for update skip locked) n
      limit c_batch_size))
    returning d.name, d.tenant_id)
  select coalesce(sum(t.requests), 0) = c_batch_size, array_agg(t.name), array_agg(t.tenant_id)
  into o_has_more, v_names, v_tenant_ids
  from (select a.name, a.tenant_id, count(*) as requests from taken a group by a.name, a.tenant_id) t;
  if v_names is null then
    return;
  end if;

  select array_agg(w.id) filter (where mdm._limit_scope(w.name) = 'key'),
    array_agg(w.id) filter (where mdm._limit_scope(w.name) = 'tenant')
  into o_key_jobs, o_tenant_jobs
  from (
    select l.name, mdm._job_to_check(l.name, l.tenant_id, case when p_is_held then mdm._floors_of_limit(l.name) end)
    from unnest(v_names, v_tenant_ids) l (name, tenant_id)
    offset 0) w (name, id)
  where w.id is not null;
end
$$;

-- Returns the jobs in p_ids that are parked for a limit of this scope.
create or replace function mdm._still_parked(p_ids bigint[], p_scope text)
returns bigint[]
language plpgsql
stable
parallel safe
as $$
begin
  return array(
    select j.id
    from mdm.aa_job j
    where j.id = any (p_ids)
      and (j.available_at = mdm._parked()) is true  -- IS TRUE makes the planner use the primary key
      and mdm._limit_scope(j.limited_by) = p_scope);
end
$$;

-- Wakes the jobs that are next for the requested lock keys and tenant limits. Returns how many it woke, and whether
-- requests remain that the next claim should serve at once.
-- The function serves batches of requests until there are no more or p_deadline has passed. p_kinds and p_tenant_ids
-- are those of the calling claim. An error undoes the work, and is recorded for the health view.
--
-- If a job to wake is locked, its limit gets a new request, because the transaction that has the lock may end without
-- changing the job, and would then leave no request. In that case o_has_more is false, because the caller would
-- otherwise keep retrying for as long as the job is locked.
create or replace function mdm._serve_wake_ups(
  p_binding bigint,
  p_kinds text[],
  p_tenant_ids uuid[],
  p_deadline timestamptz,
  out o_woken int,
  out o_has_more boolean)
returns record
language plpgsql
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_store_every constant interval := interval '1 second';
  c_few_requests constant int := 128;  -- reading past this many is cheaper than storing a position
  c_snapshot constant pg_snapshot := pg_current_snapshot();
  v_is_held boolean;
  v_keeps_position boolean;
  v_scan mdm.aa_job_wake_up_scan;
  v_batch record;
  v_ids bigint[];
  v_locked_ids bigint[] := array[]::bigint[];
begin
  o_woken := 0;
  v_is_held := (mdm._current_horizon()).is_held;
  v_keeps_position := v_is_held;
  if p_binding <> 0 and not v_is_held then
    v_keeps_position := (
      select r.xid from mdm.aa_job_wake_up r order by r.xid offset c_few_requests limit 1) is not null;
  end if;
  if v_keeps_position then
    v_scan := mdm._last_wake_up_scan(p_binding);
  end if;
  loop
    v_batch := mdm._take_wake_ups(v_scan, v_is_held);
    if v_batch.o_key_jobs is not null then
      v_ids := mdm._next_for_keys(v_batch.o_key_jobs, p_kinds, p_tenant_ids);
      o_woken := o_woken + mdm._unpark_jobs(v_ids, 'key');
      v_locked_ids := v_locked_ids || mdm._still_parked(v_ids, 'key');
    end if;
    if v_batch.o_tenant_jobs is not null then
      v_ids := mdm._next_for_tenants(v_batch.o_tenant_jobs, p_kinds, p_is_sweep => false);
      o_woken := o_woken + mdm._unpark_jobs(v_ids, 'tenant');
      v_locked_ids := v_locked_ids || mdm._still_parked(v_ids, 'tenant');
    end if;
    exit when not v_batch.o_has_more or clock_timestamp() > p_deadline;
  end loop;

  if v_keeps_position and not v_batch.o_has_more
    and (v_scan.scanned_at > clock_timestamp() - c_store_every) is not true then
    perform mdm._store_wake_up_scan(p_binding, c_snapshot);
  end if;
  if v_locked_ids <> '{}' then
    perform mdm._request_wake_ups(v_locked_ids);
  end if;
  o_has_more := v_batch.o_has_more and v_locked_ids = '{}';
  if o_woken > 0 then
    perform mdm._clear_housekeeping_error('sweep');
  end if;
exception
  when others then
    perform mdm._record_housekeeping_error('sweep', sqlstate, sqlerrm);
    o_woken := 0;
    o_has_more := false;
end
$$;
