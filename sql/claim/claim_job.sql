-- The claim (S4, D16): the next due jobs of these kinds and tenants, in the order of priority, available_at and id.
-- A lane is (kind, priority), for bound workers (tenant, kind, priority). Every look into the table is an equality probe of a lane
-- with available_at bounded on both sides, so a backlog that is not claimable costs nothing. The planner is pinned: a
-- plan cached while the table was empty must serve when it is huge, so there is one plan per statement, made of index probes (without
-- force_generic_plan each call planned anew, at twice the cost). jit off: the price tag of a disabled path would switch it on.
create or replace function mdm.claim_job(
  p_worker_id text,
  p_kinds text[],
  p_tenant_ids uuid[] default null,
  p_limit int default 1,
  p_floor jsonb default null)
returns setof mdm.aa_job
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_most constant int := 4096;  -- the largest batch that is examined for a job that may run
  c_lock_class constant int := 1835298147;  -- "mdmc": the advisory locks shared with release_claims
  c_lease_mask constant bigint := 9007199254740991;  -- 2^53 - 1, so that JavaScript reads a lease number exactly
  c_max_int constant int := 2147483647;
  v_now timestamptz := clock_timestamp();
  v_limit int := coalesce(p_limit, 1);
  v_passed bigint[] := array[]::bigint[];
  v_picked record;
  v_admitted record;
  v_ids bigint[];
  v_limits jsonb;
begin
  if coalesce(p_worker_id, '') = '' or p_kinds is null or coalesce(p_limit, 1) not between 1 and 10000 then
    perform mdm._raise('MJ005', 'p_worker_id is empty, p_kinds is NULL, or p_limit is not between 1 and 10000', null,
      'Pass a worker ID and the kinds it serves. An empty list of kinds claims nothing.');
  end if;

  -- release_claims waits for the claims of its worker
  if not pg_try_advisory_xact_lock_shared(c_lock_class, hashtext(p_worker_id)) then
    if 'ExclusiveLock' = any (mdm.lock_holders('mdm.claim_job', c_lock_class, hashtext(p_worker_id))) then
      return;
    end if;
  end if;
  loop
    v_picked := mdm._pick_jobs(p_kinds, p_tenant_ids, v_limit, p_floor, v_now, v_passed);
    v_ids := v_picked.o_ids;
    exit when cardinality(v_ids) = 0 or (not v_picked.o_limited and cardinality(v_ids) <= coalesce(p_limit, 1));
    -- Some have to wait for a lock key or a limit. When all do, those behind them are looked at, more each time.
    v_admitted := mdm._admit_jobs(v_ids, coalesce(p_limit, 1), p_kinds);
    v_ids := v_admitted.o_ids;
    v_limits := v_admitted.o_limits;
    exit when cardinality(v_ids) > 0 or v_limit >= c_most;
    v_passed := v_passed || array(select j.id from mdm._all_jobs j where j.id = any (v_picked.o_ids) and j.available_at < 'infinity');
    v_limit := least(2 * v_limit, c_most);
  end loop;
  if cardinality(v_ids) = 0 then
    if v_limit >= c_most and cardinality(v_picked.o_ids) > 0 then
      -- enough for one claim: whoever waits for work comes again at once
      perform mdm._notify_runners(k.job_kind) from unnest(p_kinds) k (job_kind);
    end if;
    return;
  end if;

  return query
    with claimed as (
      update mdm._all_jobs_whole j
      set status = 'running',
        claimed_by = p_worker_id,
        claimed_at = v_now,
        heartbeat_at = null,
        lease_no = uuid_hash_extended((select gen_random_uuid()), j.id) & c_lease_mask,
        attempts = least(j.attempts, c_max_int - 1) + 1,
        claimed_together = cardinality(v_ids),
        limited_by = case
          when j.lock_key is not null then mdm._limit_name('key', j.tenant_id, j.lock_key)
          when v_limits is not null then v_limits ->> j.id::text
        end
      where j.id = any (v_ids)
      returning (j.job).*)
    select c.*
    from claimed c
    order by c.priority, c.available_at, c.id;
end
$$;

comment on function mdm.claim_job(text, text[], uuid[], int, jsonb) is
  'Claims up to p_limit (1 to 10,000) due jobs and returns them ordered by priority, available_at and id. p_worker_id: <host>/<pid>/<uuid>. p_kinds: paused and unregistered kinds are skipped. p_tenant_ids: only these tenants; NULL = all tenants and jobs without one. p_floor: {kind: {priority: timestamptz}} restricts a kind to these priorities, from that available_at on; NULL = no restriction. Jobs that must wait for a lock key or limit are skipped, and a job marked run_alone is returned by itself, so a short batch does not mean that the queue is empty. Raises MJ005 for an invalid argument.';
