-- Where a claim looks. A lane is one kind at one priority, and one tenant if the claim is for particular tenants. Its
-- pending jobs are a range of an index, so jobs that the claim cannot take are never read. These functions only read.
--
-- A tenant's lane is bounded by row comparisons, here and in _locking.sql. With equalities the planner drops tenant_id
-- and job_kind from the sort order, and if its statistics show few tenants, it walks ix_aa_job_claim past the jobs of
-- all the others.

-- A kind starts at the lanes of its floor. Without one it starts before its first lane, and _advance_lanes finds that.
create or replace function mdm._starting_lanes(
  p_kinds text[],
  p_floor jsonb,
  p_now timestamptz,
  out o_lanes mdm._lane[],
  out o_all_floored boolean,
  out o_limited_kinds text[],
  out o_capped_kinds text[],
  out o_fair_kinds text[],
  out o_rated_kinds text[])
returns record
language plpgsql
stable
as $$
declare
  c_before_all_priorities constant bigint := -2147483649;
begin
  with floor as materialized (
    select e.key as job_kind, l.key::int as priority, coalesce(l.value, 'null')::timestamptz as available_at
    from jsonb_each(p_floor) e
    cross join lateral jsonb_each_text(e.value) l)
  select
    coalesce(array_agg((
      k.job_kind,
      null,
      coalesce(f.priority, c_before_all_priorities),
      -- The tenants of a fair kind have not all been served up to the same time.
      case when k.fair then '-infinity' else f.available_at end,
      f.priority is not null)::mdm._lane), '{}'),
    count(*) = count(f.priority),
    array_agg(k.job_kind) filter (where k.limited or mdm._has_rate(k)),
    array_agg(k.job_kind) filter (where k.max_running is not null or k.max_rate is not null),
    array_agg(k.job_kind) filter (where mdm._is_fair(k)),
    array_agg(k.job_kind) filter (where mdm._has_rate(k))
  into o_lanes, o_all_floored, o_limited_kinds, o_capped_kinds, o_fair_kinds, o_rated_kinds
  from mdm.aa_job_kind k
  left join floor f on f.job_kind = k.job_kind and not mdm._ignores_floor(k)
  where k.job_kind = any (p_kinds)
    and (k.paused_until is null or k.paused_until <= p_now)
    and (f.priority is not null or mdm._ignores_floor(k) or (p_floor ? k.job_kind) is not true)
    -- Reads the whole floor, so that a malformed one is refused whatever the claim serves.
    and (select count(*) from floor) is not null;
exception
  when data_exception then
    perform mdm._raise('MJ005', format('p_floor is malformed: %s', sqlerrm), null,
      'Pass {"kind": {"priority": "timestamp with time zone"}}, or NULL for an exact scan.');
end
$$;

comment on function mdm._starting_lanes(text[], jsonb, timestamptz) is
  'The lanes at which a claim starts in its registered, unpaused kinds, and whether all come from the floor. Also the '
  'kinds that have any limit, have max_running or max_rate, are fair, and have a rate; NULL = none. Raises MJ005 for a '
  'malformed floor. Private.';

create or replace function mdm._tenant_lanes(p_lanes mdm._lane[], p_tenant_ids uuid[], p_bound_tenant_ids uuid[])
returns mdm._lane[]
language plpgsql
immutable
parallel safe
as $$
begin
  return array(
    select (l.job_kind, t.id, l.priority, l.available_at, l.floored)::mdm._lane
    from (
      select distinct u.id
      from unnest(coalesce(p_bound_tenant_ids, p_tenant_ids)) u (id)
      where u.id = any (coalesce(p_tenant_ids, p_bound_tenant_ids))) t
    cross join unnest(p_lanes) l);
end
$$;

comment on function mdm._tenant_lanes(mdm._lane[], uuid[], uuid[]) is
  'Splits the lanes by the tenants that are in both lists; a NULL list allows all. Private.';

-- Skipping a priority without a due job costs one index probe. After c_probes of them, one scan along the index finds
-- the next due job, which is far cheaper per priority.
create or replace function mdm._advance_lanes(p_lanes mdm._lane[], p_now timestamptz)
returns mdm._lane[]
language plpgsql
stable
parallel safe
as $$
declare
  c_probes constant int := 1000;
begin
  if p_lanes[1].tenant_id is null then
    return array(
      with recursive lane as (
        select p.job_kind, p.priority, case when p.floored then p.available_at else 'infinity' end as available_at,
          p.floored, 0 as probes
        from unnest(p_lanes) p
        union all
        select l.job_kind, n.priority, n.available_at, false, l.probes + 1
        from lane l
        cross join lateral (
          select j.priority::bigint, j.available_at
          from mdm.aa_job j
          where j.status = 'pending'
            and j.job_kind = l.job_kind
            and j.priority > l.priority
            and j.available_at <= case when l.probes < c_probes then 'infinity' else p_now end
          order by j.priority, j.available_at, j.id
          limit 1) n
        where not l.floored
          and l.available_at > p_now)
      select (l.job_kind, null, l.priority, l.available_at, l.floored)::mdm._lane
      from lane l
      where l.floored
        or l.available_at <= p_now);
  end if;
  return array(
    with recursive lane as (
      select p.tenant_id, p.job_kind, p.priority,
        case when p.floored then p.available_at else 'infinity' end as available_at, p.floored, 0 as probes
      from unnest(p_lanes) p
      union all
      select l.tenant_id, l.job_kind, n.priority, n.available_at, false, l.probes + 1
      from lane l
      cross join lateral (
        select j.priority::bigint, j.available_at
        from mdm.aa_job j
        where j.status = 'pending'
          and j.tenant_id is not null
          and (j.tenant_id, j.job_kind, j.priority) > (l.tenant_id, l.job_kind, l.priority)
          and (j.tenant_id, j.job_kind) <= (l.tenant_id, l.job_kind)
          and j.available_at <= case when l.probes < c_probes then 'infinity' else p_now end
        order by j.tenant_id, j.job_kind, j.priority, j.available_at, j.id
        limit 1) n
      where not l.floored
        and l.available_at > p_now)
    select (l.job_kind, l.tenant_id, l.priority, l.available_at, l.floored)::mdm._lane
    from lane l
    where l.floored
      or l.available_at <= p_now);
end
$$;

comment on function mdm._advance_lanes(mdm._lane[], timestamptz) is
  'Moves each lane on to the next priority of its kind that has a due job. Lanes of a floor stay. Private.';

-- Divides a claim among the lanes of the best priority, by the order of their next jobs. It takes no locks: locking
-- p_limit jobs in every lane would hide them from other claims.
create or replace function mdm._peek_lanes(
  p_lanes mdm._lane[],
  p_limit int,
  p_excluded_ids bigint[],
  p_now timestamptz,
  out o_lane_nos int[],
  out o_isolated boolean,
  out o_exhausted_priority bigint)
returns record
language plpgsql
stable
parallel safe
as $$
declare
  v_priority bigint := p_lanes[1].priority;
  v_run_alone boolean[];
begin
  if cardinality(p_lanes) > 1 then
    v_priority := (select min(l.priority) from unnest(p_lanes) l);
  end if;
  if p_lanes[1].tenant_id is null then
    select coalesce(array_agg(n.lane_no::int), '{}'), array_agg(n.run_alone)
    into o_lane_nos, v_run_alone
    from (
      select l.lane_no, j.run_alone
      from unnest(p_lanes) with ordinality l (job_kind, tenant_id, priority, available_at, floored, lane_no)
      cross join lateral (
        select a.id, a.available_at, a.run_alone
        from mdm.aa_job a
        where a.status = 'pending'
          and a.job_kind = l.job_kind
          and a.priority = l.priority
          and a.available_at between l.available_at and p_now
          and a.id <> all (p_excluded_ids)
        order by a.available_at, a.id
        limit p_limit) j
      where l.priority = v_priority
      order by j.available_at, j.id
      limit p_limit) n;
  else
    select coalesce(array_agg(n.lane_no::int), '{}'), array_agg(n.run_alone)
    into o_lane_nos, v_run_alone
    from (
      select l.lane_no, j.run_alone
      from unnest(p_lanes) with ordinality l (job_kind, tenant_id, priority, available_at, floored, lane_no)
      cross join lateral (
        select a.id, a.available_at, a.run_alone
        from mdm.aa_job a
        where a.status = 'pending'
          and a.tenant_id is not null
          and (a.tenant_id, a.job_kind, a.priority, a.available_at)
            >= (l.tenant_id, l.job_kind, l.priority, l.available_at)
          and (a.tenant_id, a.job_kind, a.priority, a.available_at) <= (l.tenant_id, l.job_kind, l.priority, p_now)
          and a.id <> all (p_excluded_ids)
        order by a.tenant_id, a.job_kind, a.priority, a.available_at, a.id
        limit p_limit) j
      where l.priority = v_priority
      order by j.available_at, j.id
      limit p_limit) n;
  end if;

  o_isolated := coalesce(v_run_alone[1], false);
  if o_isolated then
    o_lane_nos := o_lane_nos[:1];
  elsif cardinality(o_lane_nos) < p_limit then
    o_exhausted_priority := v_priority;
  end if;
end
$$;

comment on function mdm._peek_lanes(mdm._lane[], int, bigint[], timestamptz) is
  'The position in p_lanes of each of the next p_limit jobs; only of the first if it is isolated. o_exhausted_priority '
  'is set if the lanes of that priority have no more jobs than these. Private.';
