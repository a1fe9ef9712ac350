-- Tells explain_job which due jobs start before a job. Every count stops at 1,000, so that its cost does not grow with
-- the backlog. These functions only read.

-- Returns a job's own kind, and the kinds whose jobs can start in its place.
-- Another kind competes with a job if all of the job's runners serve it, or if both need room in one shared limit. A
-- kind that is paused, or stopped by a limit that the job does not share, takes nothing away.
create or replace function mdm._competing_kinds(p_job mdm.aa_job, p_kind mdm.aa_job_kind, p_now timestamptz)
returns setof mdm.aa_job_kind
language plpgsql
as $$
begin
  return query
    with runner as materialized (
      select r.kinds
      from mdm._alive_runners() r
      where p_job.job_kind = any (r.kinds)
        and (r.tenant_ids is null or p_job.tenant_id = any (r.tenant_ids)))
    select k.*
    from mdm.aa_job_kind k
    where case
      when k.job_kind = p_job.job_kind then true
      when mdm._is_paused(k, p_now) then false
      when (select bool_and(k.job_kind = any (r.kinds)) from runner r)
        or (k.shared_limit = p_kind.shared_limit and mdm._shares_room_or_is_cooling(k))
        then not exists (
          select
          from mdm._limits_of_kinds(array[k.job_kind]) l
          where l.name is distinct from p_kind.shared_limit
            and mdm._free_kind_slots(l) <= 0)
    end;
end
$$;

-- Returns how many jobs of its own tenant are ahead of a job in a fair kind, and whether other tenants have due jobs.
-- Both count only the job's kind and priority.
-- This finds the jobs of a fair lane that are hidden behind a long backlog. A bound login learns nothing about other
-- tenants here.
create or replace function mdm._position_in_turns(
  p_job mdm.aa_job,
  p_most int,
  p_now timestamptz,
  out o_own_jobs bigint,
  out o_has_other_tenants boolean)
returns record
language plpgsql
as $$
declare
  c_turn constant uuid := mdm._turn_of(true, p_job.tenant_id);
begin
  select count(*)
  into o_own_jobs
  from (
    select j.*
    from mdm._jobs_of_lane(p_job.job_kind, p_job.tenant_id, p_job.priority, mdm._times_until(p_now)) j
    limit p_most) a
  where a.tenant_id is not distinct from p_job.tenant_id
    and (a.available_at, a.id) < (p_job.available_at, p_job.id);
  o_has_other_tenants := mdm.bound_tenants() is null and exists (
    select
    from unnest(mdm._due_lanes(array[p_job.job_kind], null, p_now)) l
    where l.priority = p_job.priority
      and c_turn <> any ((mdm._next_turns(l, c_turn, 1, false)).o_turns));
end
$$;

-- Says how many jobs of p_kinds are ahead of a job, or returns NULL if there are none.
create or replace function mdm._describe_jobs_ahead(p_jobs bigint, p_most int, p_kinds text)
returns text
language sql
stable
parallel safe
as $$
  select case
    when p_jobs = 1 then format('1 job of %s is ahead of it', p_kinds)
    when p_jobs >= p_most then format('%s or more jobs of %s are ahead of it', p_most, p_kinds)
    when p_jobs > 0 then format('%s jobs of %s are ahead of it', p_jobs, p_kinds)
  end;
$$;

-- Says which due jobs start before a job, or take turns with it; NULL if it is next in line.
-- Among the fair jobs of one priority, age counts only within a tenant and kind. The others take turns with the job.
create or replace function mdm._describe_position(p_job mdm.aa_job, p_kind mdm.aa_job_kind, p_now timestamptz)
returns text
language plpgsql
as $$
declare
  c_most constant int := 1000;
  c_is_fair constant boolean := mdm._is_fair(p_kind);
  v_seen record;
  v_turns record;
begin
  select count(*) filter (where j.is_ahead and j.is_own and not j.takes_turns) as own_jobs,
    count(*) filter (where j.is_ahead and not j.is_own and not j.takes_turns) as other_jobs,
    string_agg(distinct k.job_kind, ', ' order by k.job_kind)
      filter (where j.is_ahead and not j.is_own and not j.takes_turns) as kinds,
    bool_or(j.takes_turns and j.is_own and j.tenant_id is distinct from p_job.tenant_id) as has_other_tenants,
    string_agg(distinct k.job_kind, ', ' order by k.job_kind)
      filter (where j.takes_turns and not j.is_own) as fair_kinds
  into v_seen
  from (
    select c.job_kind, c_is_fair and mdm._is_fair(c) as are_both_fair
    from mdm._competing_kinds(p_job, p_kind, p_now) c
    offset 0) k
  cross join lateral (
    select a.tenant_id, k.job_kind = p_job.job_kind as is_own,
      k.are_both_fair and a.priority = p_job.priority as takes_turns,
      (a.priority, a.available_at, a.id) < (p_job.priority, p_job.available_at, p_job.id) as is_ahead
    from mdm._unparked_jobs(k.job_kind, mdm._times_until(p_now)) a
    limit c_most) j;
  if c_is_fair then
    v_turns := mdm._position_in_turns(p_job, c_most, p_now);
    v_seen.own_jobs := v_seen.own_jobs + v_turns.o_own_jobs;
    v_seen.has_other_tenants := v_seen.has_other_tenants or v_turns.o_has_other_tenants;
  end if;
  return nullif(concat_ws('; ',
    mdm._describe_jobs_ahead(v_seen.own_jobs, c_most, 'this kind'),
    mdm._describe_jobs_ahead(v_seen.other_jobs, c_most, v_seen.kinds),
    case when v_seen.has_other_tenants then 'its tenant takes turns with others' end,
    'its kind takes turns with ' || v_seen.fair_kinds), '');
end
$$;
