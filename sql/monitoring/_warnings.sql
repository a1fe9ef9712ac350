-- The checks behind job_warnings. Each returns a row for each incident, at a cost that does not grow with the backlog.

-- A broken hook must not hide the other warnings, so its error becomes one.
create or replace function mdm._call_warning_hook(p_function regproc)
returns table (name text, tenant_id uuid, amount bigint, value text, warning text)
language plpgsql
as $$
declare
  v_bound uuid[] := mdm.bound_tenants();
begin
  return query execute format(
    'select w.name, w.tenant_id, w.amount, w.value, w.warning from %s() w where $1 is null or w.tenant_id = any ($1)',
    p_function) using v_bound;
exception
  when syntax_error_or_access_rule_violation or data_exception or plpgsql_error then
    return query
      select 'broken_check', null::uuid, 1::bigint, sqlerrm, format('A health check failed. Repair %s().', p_function)
      where v_bound is null;
end
$$;

comment on function mdm._call_warning_hook(regproc) is
  'Returns the warnings of a kind''s own function that the login may see. Private.';

-- Returns the runners that stopped reporting without unregistering, and still have running jobs. announce_runner keeps
-- their registration for this purpose. A worker that never registered may be alive, so it is not listed.
create or replace function mdm._vanished_runners()
returns table (runner_id text, seen_at timestamptz, jobs bigint)
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
declare
  v_now timestamptz := clock_timestamp();
begin
  if pg_is_in_recovery() then
    return;
  end if;
  if not exists (select from mdm.aa_job_runner r where r.expires_at <= v_now) then
    return;
  end if;
  return query
    select r.runner_id, r.seen_at, c.jobs
    from (
      select j.claimed_by, count(*) as jobs, max(coalesce(j.heartbeat_at, j.claimed_at)) as active_at
      from mdm.aa_job_kind k
      cross join lateral mdm._claimed_jobs(k.job_kind) j
      group by j.claimed_by) c
    join mdm.aa_job_runner r on r.runner_id = c.claimed_by
    where r.expires_at <= v_now
      and c.active_at < v_now - interval '1 minute';
end
$$;

comment on function mdm._vanished_runners() is
  'Returns the runners whose registration has expired while they had running jobs. Private.';

-- Pausing a kind does not hide this warning, because its jobs are left half done and keep their lock keys.
create or replace function mdm._warn_vanished_runners()
returns table (name text, tenant_id uuid, amount bigint, value text, warning text)
language sql
stable
parallel safe
as $$
  select 'vanished_runner', null::uuid, r.jobs,
    format('%s, silent for %s, running jobs: %s',
      r.runner_id, date_trunc('second', clock_timestamp() - r.seen_at), r.jobs),
    format('A runner has vanished with its jobs. If it is dead, run "jobrunner recover %s".',
      regexp_replace(r.runner_id, '/[0-9a-f-]{36}$', ''))
  from mdm._vanished_runners() r;
$$;

comment on function mdm._warn_vanished_runners() is 'Warns about each runner that has vanished with its jobs. Private.';

-- Workers need not register: pg_cron and workers in other languages show themselves only through their jobs. This reads
-- the jobs of all tenants, because such a worker may be busy with another tenant's.
create or replace function mdm._has_unregistered_worker(p_kind mdm.aa_job_kind, p_since timestamptz)
returns boolean
language plpgsql
stable
parallel safe
as $$
declare
  v_registered text[] := array(select r.runner_id from mdm.aa_job_runner r);
begin
  return exists (
      select
      from (
        select j.claimed_by
        from mdm._all_jobs j
        where j.status = 'done' and j.job_kind = p_kind.job_kind and j.completed_at > p_since
        order by j.completed_at desc
        limit 100) d
      where d.claimed_by <> all (v_registered))
    or exists (
      select
      from mdm._ranges(mdm._running_times(p_kind.job_kind)) r
      cross join lateral (
        select
        from mdm._all_jobs j
        where j.status = 'running' and j.job_kind = p_kind.job_kind
          and j.claimed_at >= r.since and j.claimed_at < r.before
          and j.claimed_by <> all (v_registered)
          and coalesce(j.heartbeat_at, j.claimed_at) + p_kind.stale_ttl > clock_timestamp()
        limit 1) n);
end
$$;

comment on function mdm._has_unregistered_worker(mdm.aa_job_kind, timestamptz) is
  'Returns whether a worker outside the registry is running a job of the kind, or has finished one since p_since. '
  'Private.';

-- The grace period covers the gap of a restart, and for SQL jobs the minute between two runs of pg_cron.
create or replace function mdm._warn_no_runner(p_kind mdm.aa_job_kind)
returns table (name text, tenant_id uuid, amount bigint, value text, warning text)
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
set max_parallel_workers_per_gather = 0
as $$
declare
  c_counted constant int := 1000;
  v_since timestamptz := clock_timestamp()
    - case when p_kind.step_function is null then interval '60 seconds' else interval '90 seconds' end;
  v_served uuid[];
begin
  if pg_is_in_recovery()
    or exists (select from mdm._live_runners() r where p_kind.job_kind = any (r.kinds) and r.tenant_ids is null)
  then
    return;
  end if;
  v_served := array(select unnest(r.tenant_ids) from mdm._live_runners() r where p_kind.job_kind = any (r.kinds));

  select count(*)
  into amount
  from (
    select j.tenant_id, j.created_at
    from mdm._unparked_jobs(p_kind.job_kind, mdm._times_until(v_since)) j
    union all
    select w.tenant_id, w.created_at
    from (select j.tenant_id, j.created_at, j.due_at from mdm._parked_jobs(p_kind.job_kind) j limit c_counted) w
    where w.due_at <= v_since
    limit c_counted) due
  where (due.tenant_id = any (v_served)) is not true
    and due.created_at <= v_since;  -- a job can be enqueued with a time in the past
  -- Under a low rate, a worker shows itself only once for each token.
  v_since := v_since - make_interval(secs => coalesce(
    1 / least(mdm._per_second(p_kind.max_rate), mdm._per_second(p_kind.max_rate_per_tenant)), 0));
  if amount = 0 or mdm._has_unregistered_worker(p_kind, v_since) then
    return;
  end if;

  name := 'no_runner';
  tenant_id := null;
  value := format('%s%s due for over a minute', amount, case when amount = c_counted then ' or more' end);
  warning := format('Jobs are due, but no runner serves %s. Start one, or pause the kind.',
    case when v_served = '{}' then 'this kind' else 'this kind for their tenant' end);
  return next;
end
$$;

comment on function mdm._warn_no_runner(mdm.aa_job_kind) is
  'Warns if jobs of a kind, parked ones included, have been due for a minute and nobody serves them. Private.';

-- No index finds retrying jobs among delayed ones, so this starts from the latest failed attempts.
create or replace function mdm._retrying_jobs()
returns table (job_kind text, tenant_id uuid, last_error text)
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_attempts constant int := 1000;
  v_since timestamptz := clock_timestamp() - interval '24 hours';
  v_job_ids bigint[] := array(
    select s.job_id
    from mdm.aa_job_step s
    where mdm._is_attempt_step(s.name)
      and s.saved_at > v_since
    order by s.saved_at desc
    limit c_attempts);
begin
  return query
    select j.job_kind, j.tenant_id, left(j.last_error, 300)
    from mdm.aa_job j
    where j.id = any (v_job_ids)
      and j.completed_at is null
      and j.attempts > (j.claimed_at is not null)::int;
end
$$;

comment on function mdm._retrying_jobs() is
  'Returns the jobs behind the latest 1,000 failed attempts that are waiting for a retry or running one. Private.';

-- A busy queue always has some retries, so they count only if they outnumber the last minute's successes. A few
-- affected tenants get a warning each; otherwise the whole kind gets one.
create or replace function mdm._warn_retrying()
returns table (job_kind text, name text, tenant_id uuid, amount bigint, value text, warning text)
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
#variable_conflict use_column
declare
  c_many constant int := 10;
  c_few_tenants constant int := 3;
  c_compared_jobs constant int := 1000;
  c_compared_errors constant int := 50;  -- _error_fingerprint is slow
  v_now timestamptz := clock_timestamp();
begin
  return query
    with retrying as materialized (
      select r.job_kind, r.tenant_id, grouping(r.tenant_id) = 1 as whole_kind, count(*) as jobs,
        count(distinct r.tenant_id) as tenants, (array_agg(r.last_error))[:c_compared_errors] as errors
      from mdm._retrying_jobs() r
      group by r.job_kind, rollup (r.tenant_id)
      having count(*) >= c_many),
    done as materialized (
      select r.job_kind, d.tenant_id
      from retrying r
      cross join lateral (
        select j.tenant_id
        from mdm.aa_job j
        where j.status = 'done' and j.job_kind = r.job_kind and j.completed_at > v_now - interval '1 minute'
        order by j.completed_at desc
        limit c_compared_jobs) d
      where r.whole_kind),
    affected as (
      select r.job_kind, array_agg(r.tenant_id) filter (where not r.whole_kind) as tenant_ids
      from retrying r
      join mdm.aa_job_kind k on k.job_kind = r.job_kind
      where (k.paused_until > v_now) is not true
        and r.jobs >= (
          select count(*)
          from done d
          where d.job_kind = r.job_kind
            and (r.whole_kind or d.tenant_id is not distinct from r.tenant_id))
      group by r.job_kind)
    select r.job_kind, 'retrying', r.tenant_id, r.jobs,
      format('%s jobs%s, most often with: %s', r.jobs,
        case
          when r.whole_kind then format(' of %s tenants', r.tenants)
          when r.tenant_id is not null then ' of tenant ' || coalesce(
            (select nullif(t.name, '') from mdm.aa_tenant t where t.id = r.tenant_id), r.tenant_id::text)
        end,
        (select mode() within group (order by mdm._error_fingerprint(e.error)) from unnest(r.errors) e (error))),
      format('Many jobs are retrying. Fix the cause, then end their wait with "jobrunner jobs retry --kind %s%s".',
        r.job_kind, ' --tenant ' || r.tenant_id::text)
    from retrying r
    join affected a on a.job_kind = r.job_kind
    where case
      when cardinality(a.tenant_ids) <= c_few_tenants
        then not r.whole_kind and array_position(a.tenant_ids, r.tenant_id) is not null
      else r.whole_kind
    end;
end
$$;

comment on function mdm._warn_retrying() is
  'Warns about each kind or tenant that has ten or more retrying jobs, and no more successes in the last minute. '
  'Private.';

-- A paused kind gets this warning too, because its dead jobs also block the jobs of other kinds.
create or replace function mdm._warn_blocked_keys()
returns table (job_kind text, name text, tenant_id uuid, amount bigint, value text, warning text)
language plpgsql
stable
parallel safe
as $$
declare
  c_counted constant int := 1000;
  c_named constant int := 3;
begin
  return query
    select k.job_kind, 'blocked_key', null::uuid, d.jobs,
      array_to_string(d.names[:c_named], ', ') || case
        when d.jobs = c_counted then format(', and %s or more others', d.jobs - c_named)
        when d.jobs > c_named then format(', and %s more', d.jobs - c_named)
        else ''
      end,
      format('Dead jobs block their lock keys. Fix the cause and call mdm.replay_job(%1$s), or skip the job with '
        'mdm.stop_job(%1$s).', d.first_id)
    from unnest(mdm._strict_kinds()) k (job_kind)
    cross join lateral (
      select count(*) as jobs, min(b.id) as first_id,
        array_agg(format('job %s blocks %s', b.id, b.lock_key) order by b.id) as names
      from mdm._dead_blockers(k.job_kind, c_counted) b) d
    where d.jobs > 0;
end
$$;

comment on function mdm._warn_blocked_keys() is
  'Warns about each kind with strict_order whose dead jobs block their lock keys, and names the first. Private.';
