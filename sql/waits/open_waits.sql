-- Enqueues children and suspends their parents in one transaction, so they are enqueued once whatever crashes. Writes
-- aa_job and the tables of waits. The number of statements does not depend on the number of waits, because setting a
-- statement up costs far more than a row does.
create or replace function mdm.open_waits(p_waits jsonb, p_actor_principal_id uuid default null)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_requests mdm._wait_request[];
  v_ids bigint[];
  v_limited_ids bigint[];
  v_run_ids bigint[];
begin
  perform mdm.require_isolation();
  perform mdm._lock_waiters(p_waits);
  -- A statement of its own, so that it sees the waits of whoever had those locks.
  v_requests := mdm._parse_waits(p_waits);
  perform mdm._check_waits(v_requests);
  perform mdm._insert_waits(v_requests, p_actor_principal_id);

  with suspended as (
    update mdm.aa_job j
    set status = 'pending',
      -- The run has made progress, so the failures and crashes before it no longer count.
      attempts = 0,
      run_alone = false,
      -- Only once: many releases are a warning sign, and many waits are not.
      releases = greatest(j.releases, 1),
      -- The reason for a release is out of date, and a runner may have counted releases in it.
      last_error = case when j.last_error not like 'released: %' then j.last_error end,
      available_at = mdm._waiting_time(),
      due_at = null,
      claimed_by = null,
      claimed_at = null,
      heartbeat_at = null
    where j.id = any (array(select r.job_id from unnest(v_requests) r where r.items <> '[]'))
    returning j.id, j.limited_by)
  select array_agg(s.id), array_agg(s.id) filter (where s.limited_by is not null),
    array(
      select j.id
      from mdm.aa_job j
      where j.id = any (array(select r.job_id from unnest(v_requests) r))
        and mdm._schedule_in_key(j.lock_key) is not null)
  into v_ids, v_limited_ids, v_run_ids
  from suspended s;
  perform mdm._note_activity(v_ids);
  if v_run_ids <> '{}' then
    perform mdm._keep_schedule_key(j) from mdm.aa_job j where j.id = any (v_run_ids);
  end if;
  if v_limited_ids is not null then
    perform mdm._wake_next(v_limited_ids);
  end if;
end
$$;

comment on function mdm.open_waits(jsonb, uuid) is
  'Makes many running jobs wait, all or none, as the first call of wait_for_jobs does. p_waits is an array of objects '
  'with job_id, lease_no, name, jobs and optionally timeout, until and note. until is all, first (the first item to '
  'end decides) or failure (all, or the first that ends badly); the items that were not waited for get the status '
  'pending. With first, one item may be a sleep. A job with "joins": {"wait": name, "index": 0} is not enqueued, but '
  'stands for that job of an earlier wait. get_history returns the note. A job may have empty waits before the '
  'one that suspends it. Errors: MJ001 a lease is lost; MJ003 unknown or disabled kind; MJ005 as for wait_for_jobs, '
  'or a wait has ended, or one with first or failure has more than 1,000 elements; MJ007 the login is bound to other '
  'tenants.';
