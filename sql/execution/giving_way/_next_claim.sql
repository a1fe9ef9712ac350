-- Finds out for find_jobs_to_yield which jobs a busy worker's next claim would start. It runs the claim's own code as a
-- "trial", in a subtransaction that it rolls back. So it knows every limit that a claim knows, but takes no token or
-- turn, and has released its locks before the commit. Only parking a blocked job locks its limits until then.
-- Another worker's claim can still get the found jobs first.
--
-- A "lane" holds the due jobs of one kind and priority. A due job is "blocked" if its lock key or its tenant's limit
-- does not let it start. A claim "parks" such a job: it takes the job out of its lane until the key or limit is free.
--
-- Rejected: calling yield_job and claim_job, and looking whether the long job comes back. While its handler has a chunk
-- open, a claim skips that job as locked, so any other job would seem to go first.

-- Returns the lanes of these kinds and tenants (NULL = all) for a trial that ends at p_last_priority.
-- Leaves out the kinds that have no free slot or token. The trial would find that out too, but only after locking their
-- limits, which the claims of other workers would then have to skip.
create or replace function mdm._lanes_to_try(p_kinds text[], p_tenant_ids uuid[], p_last_priority int)
returns mdm._claim_lane[]
language plpgsql
as $$
declare
  v_lane mdm._claim_lane;
  v_lanes mdm._claim_lane[] := array[]::mdm._claim_lane[];
begin
  foreach v_lane in array mdm._due_lanes(p_kinds, p_tenant_ids, clock_timestamp()) loop
    continue when v_lane.priority > p_last_priority or (mdm._needs_room(v_lane)
      and exists (select from mdm._limits_of_kinds(array[v_lane.job_kind]) l where mdm._free_kind_slots(l) <= 0));
    v_lane.before_priority := least(v_lane.before_priority, p_last_priority::bigint + 1);
    v_lanes := v_lanes || v_lane;
  end loop;
  return v_lanes;
end
$$;

-- Parks those of the jobs p_ids that are still due and blocked, as a claim for these kinds would.
-- p_ids must include the jobs that the trial has admitted, because the others may be blocked only by those.
create or replace function mdm._park_blocked_jobs(p_ids bigint[], p_kinds text[])
returns void
language plpgsql
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  v_ids bigint[];
  v_admission record;
begin
  v_ids := array(
    select j.id
    from mdm.aa_job j
    where j.id = any (p_ids)
      and (j.status = 'pending' and j.available_at <= c_now) is true  -- IS TRUE keeps the planner to the primary key
    for update skip locked);
  v_admission := mdm._admit_jobs(v_ids, p_admitted_ids => '{}', p_kinds => p_kinds, p_has_rate => true);
  perform mdm._park_jobs_behind(v_admission.o_parked_ids, v_admission.o_ids, p_kinds, p_limit => 1024, p_now => c_now);
  perform mdm._take_tokens(v_admission.o_parked_ids, '{}');  -- takes none, and only sets the timers of those jobs
end
$$;

-- Returns the next two jobs, up to p_last_priority, that a claim for these kinds and tenants (NULL = all) would start.
-- Also parks blocked jobs, and cancels expired ones.
-- If p_yielding is not NULL, that running job gives way at the start of the trial. The result is NULL if that job is
-- locked, or its lease is lost.
--
-- The trial asks for two jobs, because in a fair kind the first may belong to the long job's own tenant, and would then
-- hide the other tenants.
create or replace function mdm._try_claim(
  p_kinds text[],
  p_tenant_ids uuid[],
  p_last_priority int,
  p_yielding mdm.aa_job)
returns bigint[]
language plpgsql
as $$
declare
  v_lanes mdm._claim_lane[];
  v_now timestamptz;
  v_first record;
  v_ids bigint[];
  v_blocked_ids bigint[];
  v_has_expired boolean;
begin
  -- 1. The trial. The variables keep their values when it is rolled back.
  begin
    if p_yielding.id is not null then
      perform
      from mdm.aa_job j
      where j.id = p_yielding.id
        and (j.lease_no = p_yielding.lease_no and j.status = 'running') is true
      for no key update skip locked;
      if not found then
        return null;
      end if;
      perform mdm.yield_job(p_yielding.id, p_yielding.lease_no);
    end if;
    v_lanes := mdm._lanes_to_try(p_kinds, p_tenant_ids, p_last_priority);
    v_now := clock_timestamp();
    v_first := mdm._lock_next_jobs(v_lanes, p_limit => 2, p_ahead => 0, p_kept_ids => '{}', p_skipped => null,
      p_now => v_now, io_last_turns => null);
    v_ids := v_first.o_ids;
    v_has_expired := v_first.o_has_expired;
    if v_first.o_may_wait and v_ids <> '{}' then
      select r.io_ids, r.o_parked_ids, r.io_has_expired
      into v_ids, v_blocked_ids, v_has_expired
      from mdm._admit_in_rounds(v_lanes, p_kinds, p_limit => 2, p_now => v_now, p_keeps_polling => true,
        p_are_all => v_first.o_are_all, io_ids => v_ids, io_turns => null, io_may_expire => false,
        io_has_expired => v_has_expired) r;
    end if;
    raise exception using errcode = 'MJ999', message = 'only a trial';
  exception
    when sqlstate 'MJ999' then
      null;
  end;

  -- 2. A busy worker makes no claim. So take the blocked and expired jobs out of the way now, or every trial would have
  -- to get past them again.
  if v_blocked_ids <> '{}' then
    perform mdm._park_blocked_jobs(v_ids || v_blocked_ids, p_kinds);
  end if;
  if v_has_expired then
    perform mdm._expire_overdue(mdm._most_expired_per_claim(), v_now);
  end if;

  -- 3. An idle runner may have skipped these jobs, or their limits, during the moment in which they were locked.
  perform mdm._notify(j.job_kind)
  from mdm.aa_job j
  where j.id = any (v_ids)
    and exists (
      select
      from mdm._live_runners() r
      where r.hungry
        and j.job_kind = any (r.kinds)
        and (r.tenant_ids is null or j.tenant_id = any (r.tenant_ids)));
  return coalesce(v_ids, '{}');
end
$$;

-- Returns whether a job's kind is paused, or the job lacks a token in any of these scopes (kind, tenant).
-- No free slot or lock key would let such a job start. Unlike a trial, this check writes nothing.
create or replace function mdm._is_paused_or_throttled(p_job_id bigint, p_scopes text[])
returns boolean
language plpgsql
as $$
declare
  c_job constant mdm.aa_job := (select j from mdm.aa_job j where j.id = p_job_id);
begin
  return exists (
      select from mdm.aa_job_kind k where k.job_kind = c_job.job_kind and mdm._is_paused(k, clock_timestamp()))
    or exists (
      select
      from mdm._limits_of_kinds(array[c_job.job_kind]) l
      cross join unnest(p_scopes) s (scope)
      cross join lateral mdm._bucket(l, s.scope, case s.scope when 'tenant' then c_job.tenant_id end) b
      where b.o_available = 0);
end
$$;

-- Returns the first jobs that may be waiting for the lock key or slots of a running job. p_only_ready leaves out those
-- that are paused or throttled.
-- A trial in which a job gives way is expensive, and can only find more if one of these jobs would go before it. The
-- last job that is read from a queue stands for those behind it, so it is left out only for a reason that they share.
create or replace function mdm._jobs_held_up_by(p_job mdm.aa_job, p_tenant_ids uuid[], p_only_ready boolean)
returns bigint[]
language plpgsql
as $$
declare
  c_sample constant int := 16;  -- the first jobs on a key can be of kinds that the worker does not serve
  v_on_key bigint[] := array(
    select w.id from mdm._waiting_jobs(mdm._key_limit(p_job.tenant_id, p_job.lock_key), c_sample) w);
begin
  if p_only_ready then
    v_on_key := array(
      select w.id
      from unnest(v_on_key) with ordinality w (id, place)
      where w.place = c_sample or not mdm._is_paused_or_throttled(w.id, '{kind,tenant}'));
  end if;
  if (select not k.limited and k.shared_limit is null from mdm.aa_job_kind k where k.job_kind = p_job.job_kind) then
    return v_on_key;
  end if;
  return v_on_key || array(
    select n.id
    from mdm._limits_of_kinds(array[p_job.job_kind]) l
    cross join lateral (
      select w.id
      from mdm._first_waiting_jobs(p_job.tenant_id, l.job_kinds) w
      where mdm._max_running_of_tenant(l, p_job.tenant_id) is not null
        and not (p_only_ready and mdm._is_paused_or_throttled(w.id, '{kind,tenant}'))
      union all
      select j.id
      from unnest(mdm._due_lanes(l.job_kinds, p_tenant_ids, clock_timestamp())) d
      cross join lateral (
        select a.id from mdm._jobs_of_lane(d.job_kind, d.tenant_id, d.priority, d.times) a limit 1) j
      where l.max_running is not null
        and not (p_only_ready and mdm._is_paused_or_throttled(j.id, '{kind}'))) n);
end
$$;

-- Returns whether any of the jobs p_ids would go before the running job p_job in claim order, if p_job gave way. Only
-- jobs of the kinds p_kinds count.
create or replace function mdm._would_be_overtaken(p_job mdm.aa_job, p_ids bigint[], p_kinds text[])
returns boolean
language plpgsql
as $$
declare
  v_other record;
  v_moving_ids bigint[];
  v_due_at timestamptz;
begin
  for v_other in
    select j.id, j.priority, coalesce(j.due_at, j.available_at) as due_at,
      -- Fair kinds and their tenants take turns, whatever the due times.
      (j.job_kind, j.tenant_id) is distinct from (p_job.job_kind, p_job.tenant_id) and (
        select bool_and(mdm._is_fair(k)) from mdm.aa_job_kind k where k.job_kind in (j.job_kind, p_job.job_kind))
        as has_own_turn
    from mdm.aa_job j
    where j.id = any (p_ids)
      and (j.id <> p_job.id and j.priority <= p_job.priority and j.job_kind = any (p_kinds)) is true
  loop
    v_moving_ids := coalesce(v_moving_ids, mdm._jobs_yielding_with(p_job));
    v_due_at := coalesce(v_due_at, mdm._due_time_after_yield(p_job.id, v_moving_ids));
    if v_other.priority < p_job.priority
      or v_other.has_own_turn
      or (v_other.due_at < v_due_at and v_other.id <> all (v_moving_ids))
    then
      return true;
    end if;
  end loop;
  return false;
end
$$;
