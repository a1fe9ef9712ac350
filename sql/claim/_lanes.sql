-- Where a claim looks. A lane is one kind at one priority, and one tenant if the claim is for particular tenants. Its
-- pending jobs are a range of an index, so jobs that the claim cannot take are never read. These functions only read.
-- The lanes are those of tenants that the login may serve, so they bypass the tenant policy.
--
-- A tenant is compared with ANY, here and in _locking.sql. With an equality the planner drops it from the sort order,
-- and if its statistics show few tenants, it walks ix_aa_job_claim past the jobs of all the others.

create or replace function mdm._served_tenants(p_tenant_ids uuid[], p_bound_tenant_ids uuid[])
returns uuid[]
language plpgsql
immutable
parallel safe
as $$
begin
  return array(
    select distinct u.id
    from unnest(coalesce(p_bound_tenant_ids, p_tenant_ids)) u (id)
    where u.id = any (coalesce(p_tenant_ids, p_bound_tenant_ids)));
end
$$;

comment on function mdm._served_tenants(uuid[], uuid[]) is
  'The tenants that are in both lists, of which one may be NULL and then allows all. Private.';

-- p_skipped has the names of lock keys and tenant limits as its keys. Inlined.
create or replace function mdm._is_skipped(p_skipped jsonb, p_tenant_id uuid, p_job_kind text, p_lock_key text)
returns boolean
language sql
immutable
parallel safe
as $$
  select p_skipped is not null and (p_skipped ? mdm._key_limit(p_tenant_id, p_lock_key)
    or p_skipped ? mdm._tenant_limit(p_tenant_id, p_job_kind)) is true;
$$;

comment on function mdm._is_skipped(jsonb, uuid, text, text) is
  'Whether a claim leaves out the jobs of this lock key or tenant limit. Private.';

create or replace function mdm._add_names(p_skipped jsonb, p_names text[])
returns jsonb
language plpgsql
immutable
parallel safe
as $$
begin
  if coalesce(cardinality(p_names), 0) = 0 then
    return p_skipped;
  end if;
  return coalesce(p_skipped, '{}') || jsonb_object(p_names, array_fill(''::text, array[cardinality(p_names)]));
end
$$;

comment on function mdm._add_names(jsonb, text[]) is
  'Adds lock keys and tenant limits to those that are skipped. Private.';

-- Inlined, so a caller's limit ends the scan.
create or replace function mdm._jobs_of_lane(
  p_job_kind text,
  p_tenant_id uuid,
  p_priority bigint,
  p_times tstzmultirange)
returns table (id bigint, tenant_id uuid, available_at timestamptz, lock_key text, run_alone boolean, turn_of uuid)
language sql
stable
parallel safe
as $$
  select n.*
  from mdm._ranges(p_times) r
  cross join lateral (
    (select j.id, j.tenant_id, j.available_at, j.lock_key, j.run_alone, j.turn_of
    from mdm._all_jobs j
    where p_tenant_id is null
      and j.status = 'pending'
      and j.job_kind = p_job_kind
      and j.priority = p_priority
      and j.available_at >= r.since
      and j.available_at < r.before
    order by j.available_at, j.id)
    union all
    (select j.id, j.tenant_id, j.available_at, j.lock_key, j.run_alone, j.turn_of
    from mdm._all_jobs j
    where p_tenant_id is not null
      and j.status = 'pending'
      and j.tenant_id is not null
      and j.tenant_id = any (array[p_tenant_id])
      and j.job_kind = p_job_kind
      and j.priority = p_priority
      and j.available_at >= r.since
      and j.available_at < r.before
    order by j.tenant_id, j.available_at, j.id)) n;
$$;

comment on function mdm._jobs_of_lane(text, uuid, bigint, tstzmultirange) is
  'The jobs of a lane within these times, oldest first. Private.';

-- Skipping a priority without a due job costs one index probe. After c_probes of them, one scan along the index finds
-- the next due job, which is far cheaper per priority.
create or replace function mdm._first_due_priority(
  p_job_kind text,
  p_tenant_id uuid,
  p_priority bigint,
  p_before_priority bigint,
  p_now timestamptz,
  out o_priority bigint,
  out o_available_at timestamptz,
  out o_run_alone boolean)
returns record
language plpgsql
stable
parallel safe
as $$
declare
  c_probes constant int := 1000;
begin
  if p_tenant_id is null then
    with recursive first_job as (
      select p_priority - 1 as priority, timestamptz 'infinity' as available_at, false as run_alone, 0 as probes
      union all
      select n.priority, n.available_at, n.run_alone, f.probes + 1
      from first_job f
      cross join lateral (
        select j.priority::bigint, j.available_at, j.run_alone
        from mdm._all_jobs j
        where j.status = 'pending'
          and j.job_kind = p_job_kind
          and j.priority > f.priority
          and j.priority < p_before_priority
          and j.available_at <= case when f.probes < c_probes then 'infinity' else p_now end
        order by j.priority, j.available_at, j.id
        limit 1) n
      where f.available_at > p_now)
    select f.priority, f.available_at, f.run_alone
    into o_priority, o_available_at, o_run_alone
    from first_job f
    where f.available_at <= p_now;
  else
    with recursive first_job as (
      select p_priority - 1 as priority, timestamptz 'infinity' as available_at, false as run_alone, 0 as probes
      union all
      select n.priority, n.available_at, n.run_alone, f.probes + 1
      from first_job f
      cross join lateral (
        select j.priority::bigint, j.available_at, j.run_alone
        from mdm._all_jobs j
        where j.status = 'pending'
          and j.tenant_id is not null
          and j.tenant_id = any (array[p_tenant_id])
          and j.job_kind = p_job_kind
          and j.priority > f.priority
          and j.priority < p_before_priority
          and j.available_at <= case when f.probes < c_probes then 'infinity' else p_now end
        order by j.tenant_id, j.priority, j.available_at, j.id
        limit 1) n
      where f.available_at > p_now)
    select f.priority, f.available_at, f.run_alone
    into o_priority, o_available_at, o_run_alone
    from first_job f
    where f.available_at <= p_now;
  end if;
end
$$;

comment on function mdm._first_due_priority(text, uuid, bigint, bigint, timestamptz) is
  'The first priority of a stretch that has a due job, and that job''s time and mark; NULL = none. Private.';

create or replace function mdm._first_due_lane(p_lane mdm._claim_lane, p_now timestamptz)
returns mdm._claim_lane[]
language plpgsql
stable
parallel safe
as $$
declare
  v_lane mdm._claim_lane := p_lane;
  v_first record;
  v_since timestamptz;
begin
  if p_lane.is_floored then
    v_lane.times := p_lane.times * mdm._times_until(p_now);
    select j.available_at, j.run_alone
    into v_since, v_lane.starts_alone
    from mdm._jobs_of_lane(p_lane.job_kind, p_lane.tenant_id, p_lane.priority, v_lane.times) j
    limit 1;
  else
    v_first := mdm._first_due_priority(p_lane.job_kind, p_lane.tenant_id, p_lane.priority, p_lane.before_priority,
      p_now);
    v_lane.priority := v_first.o_priority;
    v_lane.times := mdm._times_until(p_now);
    v_lane.starts_alone := v_first.o_run_alone;
    v_since := v_first.o_available_at;
  end if;
  if v_since is null then
    return null;
  end if;
  v_lane.times := v_lane.times * mdm._times_since(v_since);
  return array[v_lane];
end
$$;

comment on function mdm._first_due_lane(mdm._claim_lane, timestamptz) is
  'The lane from its first due job on, or NULL. One without a floor moves on to later priorities. Private.';

create or replace function mdm._due_lanes(p_kinds mdm.aa_job_kind[], p_tenant_ids uuid[], p_now timestamptz)
returns mdm._claim_lane[]
language plpgsql
stable
parallel safe
as $$
declare
  c_horizon constant mdm._horizon := mdm._current_horizon();
  v_kind mdm.aa_job_kind;
  v_floors mdm._floor[];
  v_floor mdm._floor;
  v_tenant_id uuid;
  v_start mdm._claim_lane;
  v_lanes mdm._claim_lane[] := array[]::mdm._claim_lane[];
begin
  foreach v_kind in array p_kinds loop
    v_floors := mdm._kind_floors(v_kind.job_kind, c_horizon);
    v_start.job_kind := v_kind.job_kind;
    v_start.is_fair := mdm._is_fair(v_kind);
    v_start.is_capped := v_kind.max_running is not null or v_kind.max_rate is not null;
    v_start.is_limited := v_kind.limited or v_kind.max_rate_per_tenant is not null;
    v_start.has_rate := mdm._has_rate(v_kind);
    v_start.has_expiry := v_kind.expires_after is not null;
    foreach v_tenant_id in array coalesce(p_tenant_ids, '{null}') loop
      v_start.tenant_id := v_tenant_id;
      v_start.before_priority := mdm._lowest_priority();
      -- Each priority that has a floor is a lane, and so is the first with a due job in each stretch around those.
      foreach v_floor in array v_floors || null::mdm._floor loop
        v_start.priority := v_start.before_priority;
        v_start.before_priority := coalesce(v_floor.priority, mdm._beyond_priorities());
        v_start.is_floored := false;
        v_lanes := v_lanes || mdm._first_due_lane(v_start, p_now);
        exit when v_floor.priority is null;
        v_start.priority := v_floor.priority;
        v_start.before_priority := v_start.priority + 1;
        v_start.is_floored := true;
        v_start.times := v_floor.times;
        if v_tenant_id is not null and c_horizon.is_held then
          v_start.times := v_start.times
            * mdm._times_since(mdm._tenant_since(v_tenant_id, v_kind.job_kind, v_floor.priority));
        end if;
        v_lanes := v_lanes || mdm._first_due_lane(v_start, p_now);
      end loop;
    end loop;
  end loop;
  return v_lanes;
end
$$;

comment on function mdm._due_lanes(mdm.aa_job_kind[], uuid[], timestamptz) is
  'The lanes with due jobs at which a claim for these kinds and tenants (NULL = all) starts. Private.';
