-- Divides a tenant's slots in a shared limit among the "members", the kinds that have joined that limit. The tenant has
-- a separate queue of waiting jobs in each member. A waiting job is "parked" (hidden from claims, see _parking.sql)
-- until it is woken. These functions only read. claim/limits/_member_turns.sql divides the slots that a shared limit
-- has for all tenants together.
--
-- When a slot becomes free, one member is drawn at random from those that have a parked job at the best priority, and
-- that member's job is woken. The slot is then reserved for the woken job, but only against jobs that have not waited
-- at all. So if the workers for the woken job are busy, the next check of the limit (after a request for a wake-up,
-- when a token arrives, or in a sweep) wakes a job of another member, and that job takes the slot.
--
-- Rejected: waking a job of every member, because most of those jobs would only be parked again. Also rejected: one
-- queue for all members. A member without a free worker would stop the others, and a member with a large backlog would
-- delay them for hours.

-- Returns whether a kind's own max_running and max_rate let another job start.
create or replace function mdm._has_own_room(p_job_kind text)
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  return (
    select (mdm._free_kind_slots(l) <= 0) is not true
    from mdm._limits_of_kinds(array[p_job_kind]) l
    where l.name = p_job_kind);
end
$$;

-- Returns the members of a shared limit that are neither paused nor stopped by a limit of their own.
-- Inlined.
create or replace function mdm._unhindered_members(p_shared_limit text, p_now timestamptz)
returns table (job_kind text)
language sql
stable
parallel safe
as $$
  select k.job_kind
  from mdm.aa_job_kind k
  where k.shared_limit = p_shared_limit
    and not mdm._is_paused(k, p_now)
    and ((k.max_running is null and k.max_rate is null and not k.has_cool_downs) or mdm._has_own_room(k.job_kind));
$$;

-- Returns the members of these shared limits whose jobs a live runner could start now, each with the tenants that the
-- runner serves (NULL = all).
create or replace function mdm._served_members(p_shared_limits text[])
returns table (shared_limit text, job_kind text, tenant_ids uuid[])
language plpgsql
stable
parallel safe
as $$
declare
  c_now constant timestamptz := clock_timestamp();
begin
  return query
    with runner as materialized (select r.kinds, r.tenant_ids from mdm._live_runners() r)
    select distinct s.name, m.job_kind, r.tenant_ids
    from (select distinct unnest(p_shared_limits)) s (name)
    cross join lateral mdm._unhindered_members(s.name, c_now) m
    cross join lateral (select a.tenant_ids from runner a where m.job_kind = any (a.kinds) offset 0) r;
end
$$;

-- Returns the first waiting job in each member's queue, for the tenants and shared limits of these jobs.
-- When a job ends, the slot that it frees can also go to a job of another member, so the queues of all members have to
-- be checked. _next_for_tenants identifies a queue by one of its jobs, and this function finds such a job in each
-- queue.
create or replace function mdm._first_waiters_of_members(p_job_ids bigint[])
returns bigint[]
language plpgsql
stable
parallel safe
as $$
begin
  return array(
    select w.id
    from (
      select distinct j.tenant_id, k.shared_limit
      from mdm.aa_job j
      join mdm.aa_job_kind k on k.job_kind = j.job_kind
      where j.id = any (p_job_ids)
        and k.shared_limit is not null) t
    cross join lateral mdm._first_waiting_jobs(t.tenant_id, mdm._members_of(t.shared_limit)) w);
end
$$;

-- Chooses which of the waiting jobs in p_ids to wake, and returns them: one for each free slot that their tenant has in
-- their shared limit.
-- For each job in p_ids, p_shared_frees has that number of slots at the same position. p_kinds are the kinds of the
-- calling claim, if a claim is calling.
--
--   - A job that is already woken keeps its slot if the claim serves its kind. Otherwise nothing shows that a worker
--     will come for the job, so it is left out of the draw, and its slot can go to another job.
--   - If no runner can start a member's jobs now, all its jobs in p_ids are woken and use up no slot. So they do not
--     hold up the jobs of other members.
--   - A sweep treats every kind outside p_kinds like such a member. So it is sure to wake a job that the calling claim
--     can take.
create or replace function mdm._draw_members(p_ids bigint[], p_shared_frees int[], p_kinds text[], p_is_sweep boolean)
returns bigint[]
language plpgsql
as $$
begin
  return array(
    with job as materialized (
      select j.id, j.job_kind, j.tenant_id, j.priority, j.due_at, j.available_at = mdm._parked() as is_parked,
        c.shared_free
      from unnest(p_ids, p_shared_frees) c (id, shared_free)
      cross join lateral (select a.* from mdm.aa_job a where a.id = c.id offset 0) j
      where j.available_at = mdm._parked()
        or j.job_kind = any (p_kinds)),
    served as materialized (
      select s.*
      from mdm._served_members(array(
        select k.shared_limit from mdm.aa_job_kind k where k.job_kind = any (array(select j.job_kind from job j)))) s
      where not p_is_sweep
        or s.job_kind = any (p_kinds)),
    placed as (
      select j.*, row_number() over (partition by j.tenant_id, j.job_kind order by j.priority, j.due_at, j.id) as place,
        (select s.shared_limit from served s
          where s.job_kind = j.job_kind and (s.tenant_ids is null or j.tenant_id = any (s.tenant_ids))
          limit 1) as served_in
      from job j)
    select d.id
    from (
      select p.id, p.served_in, p.shared_free,
        row_number() over (partition by p.tenant_id, p.served_in order by p.priority, p.is_parked, p.place, random())
      from placed p) d (id, served_in, shared_free, slot_no)
    where d.served_in is null
      or d.slot_no <= d.shared_free);
end
$$;

-- Returns the jobs in p_ids for which their tenant has no slot left in their shared limit.
-- p_ids are a claim's jobs that have passed the check of their own kind's queue. For each, p_shared_frees has the
-- number of free slots of its tenant in the shared limit, at the same position. A tenant's jobs get those slots in
-- claim order. p_kinds are the kinds that the claim serves.
--
-- A job that has not waited in a queue must leave some slots free: one for each member that only other runners serve,
-- and whose first waiting job has been woken. Otherwise a runner that claims right after each of its completions would
-- keep the slot forever, and the other runners would never get it.
create or replace function mdm._beyond_shared_slots(p_ids bigint[], p_shared_frees int[], p_kinds text[])
returns bigint[]
language plpgsql
stable
parallel safe
as $$
begin
  return array(
    with job as materialized (
      select j.id, j.tenant_id, k.shared_limit, c.shared_free,
        (j.due_at is not null and mdm._limit_scope(j.limited_by) = 'tenant') is true as has_waited,
        row_number() over (
          partition by j.tenant_id, k.shared_limit order by j.priority, coalesce(j.due_at, j.available_at), j.id)
          as slot_no
      from unnest(p_ids, p_shared_frees) c (id, shared_free)
      cross join lateral (select a.* from mdm.aa_job a where a.id = c.id offset 0) j
      cross join lateral (select a.shared_limit from mdm.aa_job_kind a where a.job_kind = j.job_kind offset 0) k),
    served_elsewhere as materialized (
      select s.*
      from mdm._served_members(array(
        select n.name
        from (select distinct j.shared_limit from job j where not j.has_waited offset 0) n (name)
        where not mdm._members_of(n.name) <@ p_kinds)) s
      where s.job_kind <> all (p_kinds))
    select j.id
    from job j
    where j.slot_no > j.shared_free - case
      when j.has_waited then 0
      else (
        select count(distinct w.id)
        from served_elsewhere r
        cross join lateral mdm._first_waiting_jobs(j.tenant_id, array[r.job_kind]) w
        where r.shared_limit = j.shared_limit
          and (r.tenant_ids is null or j.tenant_id = any (r.tenant_ids))
          and (select a.available_at <> mdm._parked() from mdm.aa_job a where a.id = w.id))
    end);
end
$$;
