-- Lock keys and limits as explain_job and check_job_invariants see them. These functions only read.

create or replace function mdm._limits_of(p_job mdm.aa_job)
returns table (name text, max_running int)
language plpgsql
stable
parallel safe
as $$
begin
  if p_job.lock_key is not null then
    return query select mdm._key_limit(p_job.tenant_id, p_job.lock_key), 1;
  end if;
  return query
    select l.name, coalesce(l.max_running, mdm._unlimited())
    from mdm.aa_job_kind k
    cross join lateral (values
      (mdm._tenant_limit(p_job.tenant_id, k.job_kind), mdm._tenant_max_running(k, p_job.tenant_id, p_job.limited_by)),
      (mdm._kind_limit(k.job_kind), k.max_running)) l (name, max_running)
    where k.job_kind = p_job.job_kind
      and (l.max_running is not null or l.name = p_job.limited_by);
end
$$;

comment on function mdm._limits_of(mdm.aa_job) is
  'The lock key and limits of a job, in the order in which a claim checks them, and the size of each. Private.';

create or replace function mdm._holders_of_job_key(p_job mdm.aa_job)
returns table (id bigint)
language plpgsql
stable
parallel safe
as $$
declare
  c_since constant timestamptz := mdm._floor_since(
    mdm._floors_of_limit(mdm._key_limit(p_job.tenant_id, p_job.lock_key)), null);
begin
  return query select h.id from mdm._holders_of_key(p_job.tenant_id, p_job.lock_key, c_since) h;
end
$$;

comment on function mdm._holders_of_job_key(mdm.aa_job) is 'The jobs that have this job''s lock key now. Private.';

create or replace function mdm._count_running(p_job mdm.aa_job, p_limit text)
returns int
language plpgsql
stable
parallel safe
as $$
begin
  if mdm._limit_scope(p_limit) = 'key' then
    return (select count(*) from mdm._holders_of_job_key(p_job));
  end if;
  return (
    select count(*)
    from mdm._running_jobs(p_job.job_kind) r
    where mdm._limit_scope(p_limit) = 'kind'
      or r.tenant_id is not distinct from p_job.tenant_id);
end
$$;

comment on function mdm._count_running(mdm.aa_job, text) is
  'How many running jobs count against a limit of this job (a name from _limits_of). Private.';

create or replace function mdm._explain_limits(p_job mdm.aa_job)
returns table (reason text, detail text)
language plpgsql
stable
parallel safe
as $$
begin
  return query
    select
      case
        when l.running < l.max_running then 'behind others'
        when l.scope = 'key' then 'lock key taken'
        else 'limit reached'
      end,
      case
        when l.running < l.max_running then 'jobs that wait for the same lock key or limit go first'
        when l.scope = 'key' then format('job %s runs with the lock key %s', h.id, p_job.lock_key)
        when l.scope = 'kind' then format('max_running of its kind is %s', l.max_running)
        else format('max_running of its tenant and kind is %s', l.max_running)
      end
    from (
      select o.name, mdm._limit_scope(o.name) as scope, o.max_running, mdm._count_running(p_job, o.name) as running
      from mdm._limits_of(p_job) o) l
    left join lateral (select k.id from mdm._holders_of_job_key(p_job) k where l.scope = 'key' limit 1) h on true
    where l.running >= l.max_running
      or (p_job.due_at is not null and p_job.limited_by = l.name);
end
$$;

comment on function mdm._explain_limits(mdm.aa_job) is
  'Why a pending job must wait for its lock key or a limit, in words; no row if it need not. Private.';

-- A running blocker is left to _explain_limits.
create or replace function mdm._explain_strict_order(p_job mdm.aa_job)
returns table (reason text, detail text)
language plpgsql
stable
parallel safe
as $$
declare
  v_strict_kinds text[] := mdm._strict_kinds();
  v_blocker_id bigint;
  v_blocker mdm.aa_job;
begin
  if p_job.lock_key is null or v_strict_kinds is null then
    return;
  elsif p_job.job_kind = any (v_strict_kinds) and mdm._is_dead_blocker(p_job) then
    v_blocker_id := p_job.id;
  elsif p_job.status = 'pending' then
    select (mdm._first_strict_job(p_job.tenant_id, p_job.lock_key, k.o_kinds, k.o_first_ids, v_strict_kinds)).o_id
    into v_blocker_id
    from mdm._kinds_of_key(p_job.tenant_id, p_job.lock_key,
      mdm._floors_of_limit(mdm._key_limit(p_job.tenant_id, p_job.lock_key))) k;
    v_blocker_id := case when v_blocker_id < p_job.id then v_blocker_id end;
  end if;
  select j.* into v_blocker from mdm.aa_job j where j.id = v_blocker_id;

  reason := 'lock key blocked';
  if v_blocker.status = 'dlq' then
    detail := format('job %1$s is dead, and the later jobs with the lock key %2$s wait for it; continue with '
      'mdm.replay_job(%1$s), or skip it with mdm.stop_job(%1$s)', v_blocker.id, p_job.lock_key);
    return next;
  elsif v_blocker.status = 'pending' then
    detail := format('job %1$s must finish first with the lock key %2$s; see mdm.explain_job(%1$s)', v_blocker.id,
      p_job.lock_key);
    return next;
  end if;
end
$$;

comment on function mdm._explain_strict_order(mdm.aa_job) is
  'Names the older job that a pending job waits for under strict_order, or says that a dead job blocks its key. '
  'Private.';

-- A job that is parked although it may run is no violation: the next claim wakes it.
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
    where j.lock_key is not null
      and j.completed_at is null
      and j.claimed_at is not null
    group by j.tenant_id, j.lock_key
    having count(*) > 1;
  return query
    select 'limit_exceeded', r.id
    from mdm.aa_job_kind k
    cross join lateral (
      select distinct on (j.tenant_id) j.id, j.claimed_at, j as job
      from mdm.aa_job j
      where j.status = 'running'
        and j.job_kind = k.job_kind
      order by j.tenant_id, j.claimed_at desc) r
    where k.limited
      -- Jobs that started before the limit was lowered may exceed it, and so may a claim that was in flight then.
      and r.claimed_at > k.limits_set_at + interval '1 second'
      and exists (
        select
        from mdm._limits_of(r.job) l
        where mdm._limit_scope(l.name) <> 'key'
          and l.max_running < mdm._count_running(r.job, l.name));
end
$$;

comment on function mdm._limit_violations() is 'Running jobs that exceed their lock key or a limit. Private.';
