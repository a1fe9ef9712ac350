-- Predicts for find_jobs_to_yield what a busy worker's next claim would do if one of its long jobs returned to the
-- queue: start another job, or only take the long job again. These functions only read and take no locks, so another
-- worker's claim can still get the other job first.
--
-- A "lane" holds the due jobs of one kind and priority, and of one tenant if the worker names tenants. A due job is
-- "blocked" if its lock key or its tenant's limit does not let it start. A claim "parks" such a job: it takes the job
-- out of its lane until the key or limit is free.

-- A blocked job stays in its lane until a claim parks it, and a busy worker makes no claim. So the prediction has to
-- find out for itself which due jobs are blocked.
create or replace function mdm._jobs_to_be_parked(p_ids bigint[], p_kinds text[])
returns bigint[]
language plpgsql
stable
parallel safe
as $$
begin
  return array(
    select unnest(q.ids) from mdm._free_slots_of_queues(p_ids) q where q.free = 0
    union
    select unnest(mdm._array_except(k.ids, (mdm._next_jobs_of_key(
      k.tenant_id, k.lock_key, p_kinds, (select mdm._current_key_rules()), k.floors)).o_starting_ids))
    from mdm._keys_of_jobs(p_ids) k);
end
$$;

comment on function mdm._jobs_to_be_parked(bigint[], text[]) is
  'Those of the due jobs p_ids that a claim for these kinds would park, because their lock key or their tenant''s '
  'limit does not let them start. Private.';

-- Reads a sample of the first due jobs of each lane. If all of them are blocked, it goes on to the kind's next
-- priority.
--
-- If the sample is full, a job behind it may be able to start. So the last job of the sample, the "stand-in",
-- represents the unread jobs and counts as not blocked. The worker then gives way and makes a claim, which parks the
-- blocked jobs.
--
-- In a fair kind, whose tenants take turns, the sample also gets the first job of each tenant, so that one tenant's
-- backlog cannot hide the others. If that covers every tenant, there is no stand-in.
create or replace function mdm._sample_due_jobs(
  p_kinds text[],
  p_tenant_ids uuid[],
  p_last_priority int,
  out o_ids bigint[],
  out o_blocked_ids bigint[])
returns record
language plpgsql
as $$
declare
  c_sample constant int := 50;
  c_now constant timestamptz := clock_timestamp();
  v_lanes mdm._claim_lane[] := mdm._due_lanes(p_kinds, p_tenant_ids, c_now);
  v_lane mdm._claim_lane;
  v_ids bigint[];
  v_stand_in_id bigint;
  v_next record;
  v_blocked_ids bigint[];
begin
  o_ids := array[]::bigint[];
  o_blocked_ids := array[]::bigint[];
  while cardinality(v_lanes) > 0 loop
    v_lane := v_lanes[1];
    v_lanes := v_lanes[2:];
    continue when v_lane.priority > p_last_priority;
    v_ids := array(
      select j.id
      from mdm._jobs_of_lane(v_lane.job_kind, v_lane.tenant_id, v_lane.priority, v_lane.times) j
      limit c_sample);
    v_stand_in_id := v_ids[c_sample];
    if v_stand_in_id is not null and v_lane.is_fair and v_lane.tenant_id is null then
      v_next := mdm._next_turns(v_lane, mdm._first_turn(), c_sample, p_has_early_jobs => false);
      if v_next.o_saw_all and cardinality(v_next.o_turns) < c_sample then
        v_stand_in_id := null;
      end if;
      v_ids := v_ids || array(
        select j.id
        from unnest(v_next.o_turns, v_next.o_sinces) t (turn, since)
        cross join lateral (
          select a.id
          from mdm._jobs_of_lane(v_lane.job_kind, t.turn, v_lane.priority, v_lane.times * mdm._times_since(t.since)) a
          limit 1) j
        where j.id <> all (v_ids));
    end if;
    v_blocked_ids := array_remove(mdm._jobs_to_be_parked(v_ids, p_kinds), v_stand_in_id);
    o_ids := o_ids || v_ids;
    o_blocked_ids := o_blocked_ids || v_blocked_ids;
    if v_ids <@ v_blocked_ids and not v_lane.is_floored then
      v_lane.priority := v_lane.priority + 1;
      v_lanes := v_lanes || mdm._first_due_lane(v_lane, c_now);
    end if;
  end loop;
end
$$;

comment on function mdm._sample_due_jobs(text[], uuid[], int) is
  'The first due jobs of these kinds and tenants (NULL = all) up to a priority, and those of them that a claim would '
  'park. Private.';

create or replace function mdm._kinds_without_room(p_kinds text[], p_leaving_kind text)
returns text[]
language plpgsql
stable
parallel safe
as $$
declare
  v_limit mdm._limit;
  v_kinds text[] := array[]::text[];
begin
  for v_limit in select l.* from mdm._limits_of_kinds(p_kinds) l loop
    if p_leaving_kind = any (v_limit.job_kinds) and v_limit.max_running < mdm._unlimited() then
      v_limit.max_running := v_limit.max_running + 1;
    end if;
    if mdm._free_kind_slots(v_limit) <= 0 then
      v_kinds := v_kinds || v_limit.job_kinds;
    end if;
  end loop;
  return v_kinds;
end
$$;

comment on function mdm._kinds_without_room(text[], text) is
  'The kinds that cannot start a job because of a limit for all tenants together: its rate has no token, or it has no '
  'free slot even after a running job of p_leaving_kind has given up its slot. Private.';

-- Looks for a due job that would be claimed before p_job, and whose kind has a free slot and a token:
--   - A blocked job counts only if it is more urgent, and may be waiting for the lock key or slot that p_job itself
--     holds.
--   - Any other job counts if it is more urgent. At the same priority, it counts if it is due earlier than p_job would
--     be. If both kinds are fair, it also counts if it has another kind or tenant, because their turn will come.
create or replace function mdm._would_lose_worker(p_job mdm.aa_job, p_due_ids bigint[], p_blocked_ids bigint[])
returns boolean
language plpgsql
as $$
declare
  c_kind constant mdm.aa_job_kind := (select k from mdm.aa_job_kind k where k.job_kind = p_job.job_kind);
  c_due_at constant timestamptz := mdm._due_time_after_yield(p_job.id);
  v_kinds text[];
begin
  with due as materialized (
    select j.id, j.job_kind, j.tenant_id, j.lock_key, j.priority, j.available_at
    from mdm.aa_job j
    where j.id = any (p_due_ids))
  select array_agg(distinct d.job_kind)
  into v_kinds
  from due d
  join mdm.aa_job_kind k on k.job_kind = d.job_kind
  where case
    when d.id = any (p_blocked_ids) then d.priority < p_job.priority
      and d.tenant_id is not distinct from p_job.tenant_id
      and (d.lock_key = p_job.lock_key
        or (mdm._lock_name(k) = mdm._lock_name(c_kind) and p_job.limited_by is not null))
      and not exists (
        select from jsonb_each_text(mdm._key_tokens(d.job_kind, d.tenant_id, d.lock_key)) t where t.value = '0')
    when d.priority <> p_job.priority then d.priority < p_job.priority
    else d.available_at < c_due_at
      or (mdm._is_fair(k) and mdm._is_fair(c_kind)
        and (d.job_kind, d.tenant_id) is distinct from (p_job.job_kind, p_job.tenant_id))
  end;
  return v_kinds is not null and not v_kinds <@ mdm._kinds_without_room(v_kinds, p_job.job_kind);
end
$$;

comment on function mdm._would_lose_worker(mdm.aa_job, bigint[], bigint[]) is
  'Whether one of the due jobs could start ahead of the running job p_job, if p_job gave way. Private.';
