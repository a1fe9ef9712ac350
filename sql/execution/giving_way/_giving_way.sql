-- A long job "gives way" when it saves its progress and returns to the queue, so that its worker can run another job.
-- This file decides whether the job's limits allow that (_may_give_way), and at which position it returns to the queue
-- (_due_time_after_yield). These functions only read.
--
-- A job that has given way is an ordinary pending job. It holds no slot of a concurrency limit, and under a rate limit
-- it needs a new token to resume. Only its due time keeps it ahead of other jobs. So it does not give way if it has to
-- stay ahead and its due time cannot ensure that.
--
-- Rejected: refunding the job's token when it gives way. Another job could take that token, and then more jobs would
-- begin than the rate allows.

-- Returns the rates from which a claim takes a token for this job.
create or replace function mdm._rates_of_job(p_job_id bigint)
returns table (job_kinds text[], scope text, per_second double precision)
language sql
stable
parallel safe
as $$
  select (b.of_limit).job_kinds, b.scope, r.o_per_second
  from mdm._buckets_of_jobs(array[p_job_id]) b
  cross join lateral mdm._rate_of(b.of_limit, b.scope, b.tenant_id) r
  where r.o_per_second is not null;
$$;

-- Returns whether any rate of a job allows less than one job in ten seconds, so that the job could not resume soon
-- after giving way.
create or replace function mdm._has_slow_rate(p_job_id bigint)
returns boolean
language plpgsql
stable
parallel safe
as $$
declare
  c_slowest_per_second constant float8 := 0.1;
begin
  return exists (select from mdm._rates_of_job(p_job_id) r where r.per_second < c_slowest_per_second);
end
$$;

-- Returns the concurrency limits that cover this job and allow only one running job, either for all tenants together
-- (scope kind) or for its tenant (scope tenant).
-- The planner inlines this function.
create or replace function mdm._limits_of_one(p_job mdm.aa_job)
returns table (job_kinds text[], scope text)
language sql
stable
parallel safe
as $$
  select l.job_kinds, s.scope
  from mdm._limits_of_kinds(array[p_job.job_kind]) l
  cross join lateral (values ('kind', l.max_running), ('tenant', mdm._max_running_of_tenant(l, p_job.tenant_id)))
    s (scope, max_running)
  where s.max_running = 1;
$$;

-- Returns the earliest due time of the jobs of p_job_kind that could take the slot of p_job, or NULL if there are none.
-- Those are the jobs with the same priority that are due, or parked (taken out of the queue until a lock key or limit
-- is free). If p_scope is tenant, only jobs of the same tenant count.
create or replace function mdm._first_follower_at(p_job mdm.aa_job, p_job_kind text, p_scope text)
returns timestamptz
language plpgsql
stable
parallel safe
as $$
declare
  c_most_waiting constant int := 1000;
begin
  return least(
    (select min(j.available_at)
    from mdm._pending_lanes(p_job_kind) l
    cross join lateral (
      select a.available_at
      from mdm._jobs_of_lane(p_job_kind, case when p_scope = 'tenant' then p_job.tenant_id end, p_job.priority,
        l.times * mdm._times_until(clock_timestamp())) a
      limit 1) j
    where l.priority = p_job.priority
      or (l.is_rest and l.priority < p_job.priority)),
    (select j.due_at
    from mdm._parked_jobs(p_job_kind) j
    where p_scope = 'kind'
      and j.priority = p_job.priority
    limit 1),
    (select w.due_at
    from mdm._waiting_jobs(mdm._tenant_limit(p_job.tenant_id, p_job_kind), c_most_waiting) w
    where p_scope = 'tenant'
      and w.priority = p_job.priority
    limit 1));
end
$$;

-- Returns whether a running job may give way: it could resume soon under its rates, and would stay first in line for
-- any concurrency limit of one.
-- Under a concurrency limit of one, the next job must not begin while this job is half done. Giving this job an earlier
-- due time ensures that only if the slot always goes to the job that is due first. In the cases below it may not, so
-- the job keeps its worker.
create or replace function mdm._may_give_way(p_job mdm.aa_job)
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  return not mdm._has_slow_rate(p_job.id) and not exists (
    select
    from mdm._limits_of_one(p_job) l
    where case l.scope
      -- A limit for the tenant: the next job could overtake this one while this one waits for a token of its lock key's
      -- rate. And in a shared limit, the tenant's slot can go to a job of another kind, whatever its due time.
      when 'tenant' then exists (select from mdm._rates_of_job(p_job.id) r where r.scope = 'key')
        or exists (
          select
          from unnest(array_remove(l.job_kinds, p_job.job_kind)) m (job_kind)
          where mdm._first_follower_at(p_job, m.job_kind, l.scope) is not null)
      -- A limit for all tenants together: another job could overtake this one if fair scheduling picks its tenant, if
      -- this job waits for a token that the other does not need, or if some runner serves the other job but not this
      -- one.
      else exists (select from mdm.aa_job_kind k where k.job_kind = any (l.job_kinds) and mdm._is_fair(k))
        or exists (select from mdm._rates_of_job(p_job.id) r where r.scope <> 'kind' or not l.job_kinds <@ r.job_kinds)
        or exists (
          select
          from mdm._live_runners() r
          where r.kinds && l.job_kinds
            and (p_job.job_kind = any (r.kinds) and (r.tenant_ids is null or p_job.tenant_id = any (r.tenant_ids)))
              is not true)
    end);
end
$$;

-- Returns the first p_count due jobs of each kind that wait for the lock key of a job.
create or replace function mdm._followers_on_key(p_job_id bigint, p_count int, p_now timestamptz)
returns bigint[]
language plpgsql
stable
parallel safe
as $$
begin
  return array(
    select unnest(mdm._due_jobs_by_time(k.tenant_id, k.lock_key, n.job_kind, k.floors, p_count, p_now))
    from mdm._keys_of_jobs(array[p_job_id]) k
    cross join mdm.aa_job_kind n);
end
$$;

-- Returns the jobs that move back in the queue together with a running job that gives way: the other generations of its
-- idempotency key that wait for its lock key. Returns none if any other job waits for that key.
-- A job stays ahead of the jobs on its lock key. If they kept their due times, a job that was requested again while it
-- ran would never give way to anything enqueued after that request. A job that can expire does not move, because its
-- deadline follows from its due time.
create or replace function mdm._jobs_yielding_with(p_job mdm.aa_job)
returns bigint[]
language plpgsql
as $$
declare
  c_sample constant int := 4;  -- more than the unfinished generations that a key normally has
  c_now constant timestamptz := clock_timestamp();
  v_ids bigint[];
begin
  if p_job.idempotency_key is null or p_job.lock_key is null then
    return '{}'::bigint[];
  end if;
  v_ids := mdm._followers_on_key(p_job.id, c_sample, c_now);
  if cardinality(v_ids) >= c_sample
    or exists (select from mdm._expiries(v_ids) e where e.expires_at is not null)
    or exists (
      select
      from mdm.aa_job j
      where j.id = any (v_ids)
        and (j.job_kind, j.idempotency_key) is distinct from (p_job.job_kind, p_job.idempotency_key))
  then
    return '{}'::bigint[];
  end if;
  return v_ids;
end
$$;

-- Returns the due time with which a running job returns to the queue when it gives way.
-- A job that gives way normally becomes due now. Long jobs then take turns, and the time that the job has run does not
-- count as a long wait in the queue. But it gets an earlier time if it needs one to stay ahead of the jobs that would
-- take its lock key, or the slot of a concurrency limit of one. p_moving_ids are the jobs on its key that move with it.
--
-- _may_give_way rules out a job with a slow rate, but a worker can call yield_job without asking. Such a job keeps its
-- old due time, so that it gets the next token.
create or replace function mdm._due_time_after_yield(p_job_id bigint, p_moving_ids bigint[])
returns timestamptz
language plpgsql
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  c_tick constant interval := interval '1 microsecond';
  c_job constant mdm.aa_job := (select j from mdm.aa_job j where j.id = p_job_id);
  c_due_at constant timestamptz := coalesce(c_job.due_at, c_job.available_at);
  c_follower_ids constant bigint[] := mdm._followers_on_key(p_job_id, cardinality(p_moving_ids) + 1, c_now);
begin
  return least(
    c_now,
    case when mdm._has_slow_rate(p_job_id) then c_due_at end,
    (select min(mdm._first_follower_at(c_job, m.job_kind, l.scope)) - c_tick
    from mdm._limits_of_one(c_job) l
    cross join lateral unnest(l.job_kinds) m (job_kind)),
    (select min(greatest(c_due_at, coalesce(j.due_at, j.available_at) - c_tick))
    from mdm.aa_job j
    where j.id = any (c_follower_ids)
      and j.id <> all (p_moving_ids)));
end
$$;
