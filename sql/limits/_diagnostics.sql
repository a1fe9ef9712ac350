-- Reports on lock keys and limits for monitoring, explain_job and check_job_invariants: which limits apply to a job,
-- how full they are, and whether any is exceeded. Claims do not use these functions. They only read.

-- Returns the names of a job's lock key and concurrency limits, each with the number of running jobs that it allows.
-- The rows come in the order in which a claim checks the limits.
create or replace function mdm._limits_of(p_job mdm.aa_job)
returns table (name text, max_running int)
language plpgsql
stable
parallel safe
as $$
begin
  if p_job.lock_key is not null then
    return query
      select mdm._key_limit(p_job.tenant_id, p_job.lock_key), coalesce(min(k.max_running_per_lock_key), 1)
      from mdm.aa_job_kind k
      where k.job_kind = any (p_job.job_kind || array(select h.job_kind from mdm._holders_of_lock_key(p_job) h));
  end if;
  return query
    select l.name, coalesce(l.max_running, mdm._unlimited())
    from mdm._limits_of_kinds(array[p_job.job_kind]) m
    cross join lateral (values
      (mdm._tenant_limit(p_job.tenant_id, m.name), mdm._max_running_of_tenant(m, p_job.tenant_id)),
      (mdm._kind_limit(m.name), m.max_running)) l (name, max_running)
    where l.max_running is not null or l.name = p_job.limited_by
    order by mdm._limit_scope(l.name) = 'kind', m.name <> p_job.job_kind;
end
$$;

-- Returns the kind or shared limit whose settings define p_limit, which is a name from _limits_of for this job.
create or replace function mdm._limit_owner(p_job mdm.aa_job, p_limit text)
returns text
language sql
immutable
parallel safe
as $$
  select case mdm._limit_scope(p_limit) when 'key' then p_job.job_kind else split_part(p_limit, ' ', -1) end;
$$;

-- Returns the jobs that occupy this job's lock key now, because they are running or their handlers have not stopped.
create or replace function mdm._holders_of_lock_key(p_job mdm.aa_job)
returns table (id bigint, job_kind text)
language plpgsql
stable
parallel safe
as $$
declare
  c_floors constant mdm._floor[] := mdm._floors_of_limit(mdm._key_limit(p_job.tenant_id, p_job.lock_key));
begin
  return query select h.id, h.job_kind from mdm._key_holders(p_job.tenant_id, p_job.lock_key, c_floors) h;
end
$$;

-- Returns how many running jobs count against p_limit, which is a name from _limits_of for this job.
create or replace function mdm._count_running(p_job mdm.aa_job, p_limit text)
returns int
language plpgsql
stable
parallel safe
as $$
begin
  if mdm._limit_scope(p_limit) = 'key' then
    return (select count(*) from mdm._holders_of_lock_key(p_job));
  end if;
  return (
    select count(*)
    from unnest(mdm._members_of(mdm._limit_owner(p_job, p_limit))) k (job_kind)
    cross join lateral mdm._running_jobs(k.job_kind) r
    where mdm._limit_scope(p_limit) = 'kind'
      or r.tenant_id is not distinct from p_job.tenant_id);
end
$$;

-- Finds the lock keys and concurrency limits that have too many running jobs, and returns each fault with a job's ID.
-- To cover the concurrency limits, the function takes each tenant's most recently claimed job in each kind, and checks
-- the limits of that job. The opposite fault, a job that is blocked (parked) although it could run, is not reported,
-- because the next sweep (_sweep.sql) wakes that job.
create or replace function mdm._limit_violations()
returns table (name text, job_id bigint)
language plpgsql
stable
parallel safe
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
set max_parallel_workers_per_gather = 0
as $$
begin
  return query
    select 'lock_key_held_twice', max(j.id)
    from mdm.aa_job j
    left join mdm.aa_job_kind k on k.job_kind = j.job_kind
    where j.lock_key is not null
      and j.completed_at is null
      and j.claimed_at is not null
    group by j.tenant_id, j.lock_key
    having count(*) > min(coalesce(k.max_running_per_lock_key, 1))
      and (max(j.claimed_at) <= max(k.key_limit_lowered_at) + interval '1 second') is not true;  -- explained below
  return query
    select 'limit_exceeded', r.id
    from mdm.aa_job_kind k
    cross join lateral (
      select distinct on (j.tenant_id) j.id, j.claimed_at, j as job
      from mdm.aa_job j
      where j.status = 'running'
        and j.job_kind = k.job_kind
      order by j.tenant_id, j.claimed_at desc) r
    where (k.limited or k.shared_limit is not null)
      -- Jobs that started before the limit was lowered may exceed it. So may the jobs of a claim that was in progress
      -- at that moment, which is what the extra second is for.
      and r.claimed_at > interval '1 second' + greatest(k.limits_set_at,
        (select s.limits_set_at from mdm.aa_job_shared_limit s where s.name = k.shared_limit))
      and exists (
        select
        from mdm._limits_of(r.job) l
        where mdm._limit_scope(l.name) <> 'key'
          and l.max_running < mdm._count_running(r.job, l.name));
end
$$;
