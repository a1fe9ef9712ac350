-- Finds and ends the delays of jobs that a provider has throttled repeatedly, as with HTTP 429. Such a job can get a
-- delay of its own, beyond the cool-down that pauses the other jobs too. execution/limits/_throttling.sql explains and
-- sets those delays. The table aa_job_refusal has a row for each throttled job, which describes the last time that it
-- was throttled. Writes aa_job and aa_job_refusal.

-- Returns the rows of aa_job_refusal for a kind's throttled jobs that are still waiting for their own delay to end.
-- A delay counts only while the job's available_at still equals the end of the delay. So it is void once anything else,
-- such as run_job_now, has changed that time. Inlined, like the next.
create or replace function mdm._throttling_delays(p_job_kind text, p_now timestamptz)
returns setof mdm.aa_job_refusal
language sql
stable
parallel safe
as $$
  select r.*
  from mdm.aa_job_refusal r
  where r.job_kind = p_job_kind
    and r.delayed_until > p_now
    and (select j.status = 'pending' and j.available_at = r.delayed_until from mdm.aa_job j where j.id = r.job_id);
$$;

-- Returns the jobs of a kind or shared limit that succeeded after p_since: the latest 1,000 of each kind.
-- is_last_sampled marks a kind's 1,000th job, before which there may be more.
create or replace function mdm._recently_done_jobs(p_limit_name text, p_since timestamptz)
returns table (tenant_id uuid, lock_key text, claimed_at timestamptz, is_last_sampled boolean)
language sql
stable
parallel safe
as $$
  select d.*
  from unnest(mdm._members_of(mdm._owner_in_name(p_limit_name))) k (job_kind)
  cross join lateral (
    select j.tenant_id, j.lock_key, j.claimed_at, row_number() over (order by j.completed_at desc) = 1000
    from mdm._all_jobs j
    where j.status = 'done' and j.job_kind = k.job_kind and j.completed_at > p_since
    order by j.completed_at desc
    limit 1000) d;
$$;

-- Makes these throttled jobs due now, except locked ones, and returns how many.
-- This function never waits. It skips locked jobs, and a row of aa_job_refusal is changed only by a session that has
-- locked the row's job.
create or replace function mdm._end_throttling_delays(p_throttlings mdm.aa_job_refusal[])
returns int
language plpgsql
set enable_seqscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  v_ids bigint[];
  v_kinds text[];
begin
  select array_agg(r.job_id), array_agg(distinct r.job_kind)
  into v_ids, v_kinds
  from unnest(p_throttlings) r
  cross join lateral (
    select
    from mdm.aa_job j
    where j.id = r.job_id
      and (j.status = 'pending' and j.available_at = r.delayed_until) is true  -- IS TRUE: use the primary key
    for no key update skip locked) l;
  if v_ids is null then
    return 0;
  end if;
  update mdm.aa_job j set available_at = c_now where j.id = any (v_ids);
  update mdm.aa_job_refusal r set delayed_until = c_now, stands_aside = false where r.job_id = any (v_ids);
  perform mdm._notify_runners(k.job_kind) from unnest(v_kinds) k (job_kind);
  return cardinality(v_ids);
end
$$;

-- Ends the delays of throttled jobs that stand aside, once another job has succeeded. Returns how many delays it ended.
-- A job "stands aside" when it is unclear whether the provider throttles only this job or all jobs: it is delayed so
-- that other jobs get a try. The other job must have succeeded within the scope of the throttled job's cool-down: the
-- whole limit, a tenant or a lock key. It must also have been claimed after the throttling, because a job that was
-- claimed earlier says nothing about the provider's state since then.
--
-- The periodic sweep (_sweep.sql) calls this function, so that completing a job costs nothing extra.
create or replace function mdm._end_standing_aside()
returns int
language plpgsql
as $$
declare
  c_most_jobs constant int := 1000;
  c_now constant timestamptz := clock_timestamp();
  v_waiting record;
  v_claims jsonb;  -- the latest claimed_at of a successful job, for "all", each tenant, and each "<tenant> <key>"
  v_count int := 0;
begin
  for v_waiting in
    with waiting as materialized (select r.* from mdm.aa_job_refusal r where r.stands_aside and r.delayed_until > c_now)
    select w.job_kind, min(w.refused_at) as since
    from waiting w
    group by w.job_kind
  loop
    select jsonb_object_agg(concat_ws(' ', coalesce(t.id::text, 'all'), t.lock_key), t.claimed_at)
    into v_claims
    from (
      select mdm._tenant_or_nil(d.tenant_id), d.lock_key, max(d.claimed_at)
      from mdm.aa_job_kind k
      cross join lateral mdm._recently_done_jobs(mdm._lock_name(k), v_waiting.since) d
      where k.job_kind = v_waiting.job_kind
      group by rollup (1, 2)
      having d.lock_key is not null or grouping(d.lock_key) = 1) t (id, lock_key, claimed_at);
    v_count := v_count + mdm._end_throttling_delays(array(
      select r
      from mdm._throttling_delays(v_waiting.job_kind, c_now) r
      where r.stands_aside
        and r.refused_at < (v_claims ->> concat_ws(' ',
          case when r.per_tenant then mdm._tenant_or_nil(r.tenant_id)::text else 'all' end, r.lock_key))::timestamptz
      limit c_most_jobs - v_count));
  end loop;
  return v_count;
end
$$;

-- Returns when the next delay of a throttled job of this kind and these tenants (NULL = all) ends. Returns no row
-- unless that is within two minutes.
-- A claim reports when its next job will be due, and a runner with --drain waits for that time before it exits. The
-- runner should wait for a job that merely happened to be throttled twice, but not for a delay of hours.
create or replace function mdm._next_throttled_job_due(p_job_kind text, p_tenant_ids uuid[], p_now timestamptz)
returns table (due_at timestamptz)
language sql
stable
parallel safe
as $$
  select r.delayed_until
  from mdm._throttling_delays(p_job_kind, p_now) r
  where r.delayed_until < p_now + interval '2 minutes'
    and (p_tenant_ids is null or r.tenant_id = any (p_tenant_ids))
  order by r.delayed_until
  limit 1;
$$;
