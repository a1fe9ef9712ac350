-- Moves each lane on to the next one of its kind (and tenant) that has a due job. Lanes of a floor stay. Skipping a priority without a due
-- job costs one index probe. After c_probes of them, one scan along the index finds the next due job, which is far cheaper per priority.
-- For a tenant the conditions are row comparisons, here and wherever else a tenant's lane is read: with equalities the planner drops
-- tenant_id and job_kind from the order, and with statistics of few tenants it walks ix_aa_job_claim past the jobs of all the others.
create or replace function mdm._next_lanes(p_lanes mdm._lane[], p_now timestamptz)
returns mdm._lane[]
language plpgsql
as $$
declare
  c_probes constant int := 1000;
begin
  if p_lanes[1].tenant_id is null then
    return array(
      with recursive lane as (
        select p.job_kind, p.priority, case when p.floored then p.available_at else 'infinity' end as available_at, p.floored, 0 as probes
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
      select p.tenant_id, p.job_kind, p.priority, case when p.floored then p.available_at else 'infinity' end as available_at, p.floored, 0 as probes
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

comment on function mdm._next_lanes(mdm._lane[], timestamptz) is
  'The next lane with a due job after each of these; lanes of a floor stay. Private.';
