-- Finds the lock keys and tenant limits that a sweep has to look at. These functions only read.

-- A few probes rule out most keys, at a fraction of the cost of _next_of_key: the key is taken, or its first job is
-- not parked. Of several kinds, the first job is known only if it is the oldest and strict. Inlined.
create or replace function mdm._needs_no_wake_up(
  p_tenant_id uuid,
  p_lock_key text,
  p_parked_id bigint,
  p_strict_kinds text[],
  p_now timestamptz)
returns table (is_sure boolean)
language sql
stable
parallel safe
as $$
  select case
    when f.claimed_at is not null then true
    when f.job_kind <> (
      select l.job_kind
      from mdm._key_jobs_by_time(p_tenant_id, p_lock_key) l
      order by l.tenant desc, l.claimed_at desc, l.job_kind desc
      limit 1)
      then p_strict_kinds is not null and (
        select k.job_kind = any (p_strict_kinds) and (o.job).available_at <> mdm._parked() and mdm._may_block(o.job)
        from mdm._kinds_of_key(p_tenant_id, p_lock_key, null) a
        cross join lateral unnest(a.o_kinds, a.o_first_ids) k (job_kind, first_id)
        cross join lateral (
          select j.job from mdm._key_jobs_of_kind(p_tenant_id, p_lock_key, k.job_kind, k.first_id) j limit 1) o
        order by k.first_id
        limit 1)
    when f.job_kind = any (p_strict_kinds) then (
      select (o.job).available_at <> mdm._parked() and mdm._may_block(o.job)
      from mdm._key_jobs_of_kind(p_tenant_id, p_lock_key, f.job_kind, 0) o
      limit 1)
    else f.due_at <= p_now and f.id is distinct from p_parked_id
  end
  from mdm._key_jobs_by_time(p_tenant_id, p_lock_key) f
  order by f.tenant, f.claimed_at, f.job_kind, f.priority, f.due_at, f.id
  limit 1;
$$;

comment on function mdm._needs_no_wake_up(uuid, text, bigint, text[], timestamptz) is
  'True only if _next_of_key would name no parked job. p_parked_id: the key''s first waiting job, if parked. Private.';

-- Steps through ix_aa_job_waiting with one probe for each lock key or tenant limit, however many jobs wait for it. The
-- tenant policy would turn each step into a scan, so it applies only to what follows: a bound login wakes its own jobs.
create or replace function mdm._limits_between(p_after text, p_before text)
returns table (id bigint, scope text, may_wake boolean)
language plpgsql
stable
parallel safe
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  c_strict_kinds constant text[] := mdm._strict_kinds();
begin
  return query
    with recursive first_waiter as (
      select null::bigint as id, p_after as limited_by, null::uuid as tenant_id, null::text as lock_key,
        null::bigint as parked_id
      union all
      select n.id, n.limited_by, n.tenant_id, n.lock_key, n.parked_id
      from first_waiter w
      cross join lateral (
        select j.id, j.limited_by, j.tenant_id, j.lock_key,
          case when j.available_at = mdm._parked() then j.id end as parked_id
        from mdm._all_jobs j
        where j.limited_by > w.limited_by
          and j.limited_by < p_before
          and j.due_at is not null
          and j.claimed_at is null
          and j.completed_at is null
        order by j.limited_by, j.priority, j.due_at, j.id
        limit 1) n)
    select w.id, mdm._limit_scope(w.limited_by), case
      when mdm._limit_scope(w.limited_by) <> 'key' then true
      else not (
        select k.is_sure from mdm._needs_no_wake_up(w.tenant_id, w.lock_key, w.parked_id, c_strict_kinds, c_now) k)
    end
    from first_waiter w
    where w.id is not null;
end
$$;

comment on function mdm._limits_between(text, text) is
  'One waiting job of each lock key and tenant limit between two names, and whether it may have one to wake. Private.';

-- Under an old snapshot, ix_aa_job_waiting has dead entries for every name that was ever waited for. So if few jobs are
-- parked, they are read instead. Otherwise the steps go around the names that have a floor.
create or replace function mdm._waiting_limits()
returns table (id bigint, scope text, may_wake boolean)
language plpgsql
stable
parallel safe
as $$
declare
  c_few constant int := 2000;
  c_after_all_names constant text := 'u';
  v_count int;
  v_ids bigint[];
  v_after text := '';
  v_floor mdm.aa_job_floor;
begin
  if (mdm._current_horizon()).is_held then
    select coalesce(sum(g.jobs), 0), array_agg(g.id)
    into v_count, v_ids
    from (
      select count(*) as jobs, min(p.id) as id
      from (
        select j.id, j.limited_by
        from mdm.aa_job_kind k
        cross join lateral mdm._parked_jobs(k.job_kind) j
        limit c_few + 1) p
      group by p.limited_by) g;
    if v_count <= c_few then
      return query select j.id, mdm._limit_scope(j.limited_by), true from mdm.aa_job j where j.id = any (v_ids);
      return;
    end if;

    loop
      select f.* into v_floor from mdm.aa_job_floor f where f.line > v_after order by f.line, f.horizon desc limit 1;
      exit when not found;
      return query select b.* from mdm._limits_between(v_after, v_floor.line) b;
      return query
        select w.id, 'tenant', true from mdm._waiting_jobs(v_floor.line, 1) w where v_floor.turn_of is not null
        union all
        select n.id, 'key', true
        from unnest(case when v_floor.lock_key is not null
          then mdm._next_of_key(v_floor.tenant_id, v_floor.lock_key, '{}', mdm._strict_kinds(),
            mdm._floors_of_limit(v_floor.line)) end) n (id);
      v_after := v_floor.line;
    end loop;
  end if;
  return query select b.* from mdm._limits_between(v_after, c_after_all_names) b;
end
$$;

comment on function mdm._waiting_limits() is
  'A job of each lock key and tenant limit that has parked jobs, and whether it may have one to wake. Private.';

create or replace function mdm._limits_to_check(
  out o_visited int,
  out o_key_jobs bigint[],
  out o_tenant_jobs bigint[])
returns record
language plpgsql
stable
parallel safe
as $$
begin
  select count(*), array_agg(w.id) filter (where w.may_wake and w.scope = 'key'),
    array_agg(w.id) filter (where w.scope = 'tenant')
  into o_visited, o_key_jobs, o_tenant_jobs
  from mdm._waiting_limits() w;
end
$$;

comment on function mdm._limits_to_check() is
  'How many lock keys and tenant limits have waiting jobs, and one job for each that may have a job to wake. Private.';
