-- Handles a job that a provider has throttled, as with HTTP 429. Start reading at _throttle_job. Writes aa_job_refusal,
-- which has each job's latest throttling, and aa_job_step and the job's available_at in aa_job.
--
-- A throttled job starts a cool-down, in which no job of its "scope" is claimed (see _cool_downs.sql). If the provider
-- throttles one job every time, that job could be the first to run after each cool-down and start the next, so that no
-- other job would ever run. Such a job therefore gets a delay of its own, which begins when the cool-down ends.
--
-- Being throttled once means nothing. From the second time in a row, the other jobs in the scope show who is to blame:
--
--   - Another job has succeeded since the previous time. Then this job is to blame. It gets a "strike", and each strike
--     doubles its delay.
--   - No job has succeeded, but this job has overtaken others, which have not been tried. Then the cause is unknown.
--     The job "stands aside": it gets a delay that ends as soon as another job succeeds.
--   - No job has succeeded, and this job has overtaken none. Then the provider is to blame. The job's delay does not
--     grow, so that a backlog resumes as soon as the provider recovers.
--
-- A success counts only if its job was claimed after this job was first throttled, and after a success last counted.
-- So it may come from a job that ran beside this one and ended later. But the jobs that were in flight when an outage
-- began count once at most, however long they take, and only if this job was being throttled already.
--
-- Rejected: a delay that grows whenever a job is throttled. After a provider's outage, jobs would wait as long again as
-- the outage had lasted. And during the outage, the delays would leave gaps between the cool-downs, which would silence
-- the warning that no job gets through.

-- Returns whether a cool-down covers those jobs of its kinds that have this tenant and lock key.
-- The planner inlines this function.
create or replace function mdm._is_in_scope(p_scope mdm.aa_job_cool_down, p_tenant_id uuid, p_lock_key text)
returns boolean
language sql
immutable
parallel safe
as $$
  select (not p_scope.per_tenant or p_tenant_id is not distinct from p_scope.tenant_id)
    and (mdm._key_in_name(p_scope.limit_name) is null or mdm._key_in_name(p_scope.limit_name) = p_lock_key) is true;
$$;

-- Returns a text that changes when a job uses an attempt, waits, saves a step or reports more progress.
-- Runners save the step "progress" again with every outcome, even if it has not changed. So this uses the value of that
-- step, and not the time at which it was saved.
create or replace function mdm._progress_of(p_job mdm.aa_job)
returns text
language plpgsql
stable
parallel safe
as $$
begin
  return (
    select format('attempt %s, wait %s, step at %s, done %s', p_job.attempts,
      (select max(w.wait_no) from mdm.aa_job_wait w where w.job_id = p_job.id),
      extract(epoch from max(s.saved_at) filter (where mdm._is_handler_step(s.name))),
      max(left(s.value ->> 'done', 50)) filter (where s.name = 'progress'))
    from mdm.aa_job_step s
    where s.job_id = p_job.id);
end
$$;

-- Returns whether p_job has overtaken another job in the scope of a cool-down: one that has been due since before
-- p_since, and has not been tried.
-- p_since is when p_job was last throttled. A job that is throttled gets a new due time. So if another job has been due
-- since before p_since, it has not been tried since then, and p_job, which has run again, has overtaken it. Jobs that
-- strict_order holds back do not count, because they could not start even if p_job were delayed.
create or replace function mdm._has_overtaken(p_job mdm.aa_job, p_scope mdm.aa_job_cool_down, p_since timestamptz)
returns boolean
language plpgsql
stable
parallel safe
as $$
declare
  c_sampled constant int := 200;
  c_before constant tstzmultirange := mdm._times_until(p_since);
  c_is_strict constant boolean := (select k.strict_order from mdm.aa_job_kind k where k.job_kind = p_job.job_kind);
begin
  return exists (
    select
    from unnest(mdm._members_of(mdm._owner_in_name(p_scope.limit_name))) m (job_kind)
    join mdm.aa_job_kind k on k.job_kind = m.job_kind
    cross join lateral (
      (select j.id, j.available_at from mdm._unparked_jobs(k.job_kind, c_before) j limit c_sampled)
      union all
      (select j.id, j.due_at from mdm._parked_jobs(k.job_kind) j limit c_sampled)
      union all
      -- Other tenants' jobs may fill the two samples above, so also read the jobs that wait for this job's tenant limit
      -- or lock key.
      select j.id, j.due_at
      from unnest(array[
        mdm._tenant_limit(p_job.tenant_id, k.job_kind), mdm._key_limit(p_job.tenant_id, p_job.lock_key)]) q (name)
      cross join lateral mdm._waiting_jobs(q.name, c_sampled) j) s (id, due_at)
    cross join lateral (select j.* from mdm.aa_job j where j.id = s.id offset 0) w
    where not mdm._is_paused(k, statement_timestamp())
      and s.due_at < p_since
      and w.job_kind = k.job_kind
      and mdm._is_in_scope(p_scope, w.tenant_id, w.lock_key)
      and (c_is_strict and w.lock_key = p_job.lock_key and w.tenant_id is not distinct from p_job.tenant_id) is not true
      and (k.strict_order and w.available_at = mdm._parked() and mdm._limit_scope(w.limited_by) = 'key') is not true);
end
$$;

-- Counts, up to 20, the jobs in the scope of a cool-down that have a delay of their own, and will probably each start
-- another cool-down when they next run.
create or replace function mdm._count_blamed_jobs(p_scope mdm.aa_job_cool_down)
returns int
language plpgsql
stable
parallel safe
as $$
declare
  c_counted constant int := 20;
  c_now constant timestamptz := clock_timestamp();
begin
  return (
    select count(*)
    from (
      select
      from unnest(mdm._members_of(mdm._owner_in_name(p_scope.limit_name))) k (job_kind)
      cross join lateral (select d.* from mdm._throttling_delays(k.job_kind, c_now) d offset 0) r
      where (r.strikes > 0 or r.stands_aside)
        and r.began_cool_down
        and mdm._is_in_scope(p_scope, r.tenant_id, r.lock_key)
      limit c_counted) n);
end
$$;

-- Returns the time between two tokens of the slowest rate that covers a job, or NULL if no rate does.
create or replace function mdm._token_interval(p_job_id bigint)
returns interval
language plpgsql
stable
parallel safe
as $$
begin
  return (
    select interval '1 second' / min(r.o_per_second)
    from mdm._buckets_of_jobs(array[p_job_id]) b
    cross join lateral mdm._rate_of(b.of_limit, b.scope, b.tenant_id) r
    where r.o_per_second > 0);
end
$$;

-- Fills in the counts and the delay in io_throttling, for a job that has been throttled again after p_previous.
-- Applies the rules at the top of this file. Delays are multiples of p_length, and begin at the end of the cool-down.
create or replace function mdm._judge_throttling(
  p_job mdm.aa_job,
  p_previous mdm.aa_job_refusal,
  p_cool_down mdm.aa_job_cool_down,
  p_length interval,
  inout io_throttling mdm.aa_job_refusal)
returns mdm.aa_job_refusal
language plpgsql
as $$
declare
  c_longest constant interval := interval '24 hours';
  c_doubles_up_to constant interval := greatest(100 * p_length, '1 hour');
  c_has_overtaken constant boolean := mdm._has_overtaken(p_job, p_cool_down, p_previous.refused_at);
  c_queued constant interval := io_throttling.refused_at
    - greatest(p_previous.refused_at + p_previous.cool_down_left, p_previous.delayed_until);
  c_since constant timestamptz := coalesce(p_previous.evidence_since, p_previous.refused_at);
  c_others_got_through constant boolean := exists (
    select
    from mdm._recently_done_jobs(p_cool_down.limit_name, c_since) d
    where d.claimed_at > c_since
      and mdm._is_in_scope(p_cool_down, d.tenant_id, d.lock_key));
  v_cap interval;
  v_delay interval;
begin
  io_throttling.refusals := mdm._increment(p_previous.refusals);
  io_throttling.evidence_since := case when not c_others_got_through then c_since end;
  -- A provider that is merely busy throttles many running jobs together. Only the first of them, which began the
  -- cool-down, has held anybody up. So the others get no strike, unless they have overtaken a job.
  io_throttling.strikes := p_previous.strikes
    + (c_others_got_through and (c_has_overtaken or io_throttling.began_cool_down))::int;

  if c_has_overtaken and not c_others_got_through then
    -- The job stands aside for long enough that the other jobs get a try. They may wait for a slow rate, for busy
    -- workers, or behind more jobs like this one. The best estimate is c_queued: how long this job took to run again
    -- after its previous cool-down or delay. But that time may include a pause or downtime, and the other jobs may be
    -- unable to run at all. So the delay has a cap, which starts low and quadruples each time that the job is throttled
    -- again in a row.
    v_cap := least(p_length * 4 ^ least(io_throttling.refusals, 10), c_doubles_up_to);
    v_cap := greatest(v_cap, 3 * mdm._token_interval(p_job.id)) * (1 + mdm._count_blamed_jobs(p_cool_down));
    v_delay := greatest(least(3 * c_queued, v_cap), p_length * least(io_throttling.refusals, 10));
    io_throttling.stands_aside := true;
  elsif io_throttling.strikes > 0 then
    -- The jitter gives different delays to jobs that were throttled together in one call of a bulk handler.
    v_delay := least(p_length * 2 ^ least(io_throttling.strikes, 20) * (1 + random() / 4), c_doubles_up_to);
    if c_has_overtaken and io_throttling.began_cool_down then
      -- Multiply the delay by the number of such jobs, so that ten of them hold up the others no more than one does.
      v_delay := v_delay * (1 + mdm._count_blamed_jobs(p_cool_down));
    end if;
  elsif random() < 0.5 and (select k.bulk_size > 1 from mdm.aa_job_kind k where k.job_kind = p_job.job_kind) then
    -- A call of a bulk handler is throttled as a whole, even if only one of its jobs is the cause. Delay a random half
    -- of the jobs, or the others would never be tried without the culprit.
    v_delay := p_length;
    io_throttling.stands_aside := true;
  end if;
  io_throttling.delayed_until := p_cool_down.ends_at + mdm._clamp_delay(v_delay, c_longest);
end
$$;

-- Records that a locked job was throttled. Returns when the job's own delay ends, or NULL if it gets none.
create or replace function mdm._record_throttling(p_job mdm.aa_job, p_cool_down mdm.aa_job_cool_down, p_length interval)
returns timestamptz
language plpgsql
set enable_sort = off
set enable_bitmapscan = off
set jit = off
as $$
declare
  v_previous mdm.aa_job_refusal;
  v_throttling mdm.aa_job_refusal;
begin
  delete from mdm.aa_job_refusal r where r.job_id = p_job.id returning r.* into v_previous;
  select p_job.id, p_job.job_kind, p_job.tenant_id, p_cool_down.per_tenant, clock_timestamp() as refused_at,
    mdm._progress_of(p_job), 1 as refusals, 0 as strikes,
    p_cool_down.job_id = p_job.id and p_cool_down.ends_at = p_cool_down.started_at + p_length as began_cool_down,
    p_cool_down.ends_at - clock_timestamp() as cool_down_left, null::timestamptz as delayed_until,
    false as stands_aside, mdm._key_in_name(p_cool_down.limit_name) as lock_key, null::timestamptz as evidence_since
  into v_throttling;
  -- A runner saves the step jobrunner.chunk for a throttled run that has committed a chunk of its work. That is
  -- progress, so the counts start again. But every run may be repeating the same chunk, so a job that overtakes others
  -- still gets the shortest delay.
  delete from mdm.aa_job_step s where s.job_id = p_job.id and s.name = 'jobrunner.chunk';
  if found then
    v_previous.refusals := 0;
    v_previous.strikes := 0;
    v_previous.evidence_since := null;
  end if;
  if v_previous.progress is not distinct from v_throttling.progress
    and (v_previous.refusals > 0 or mdm._has_overtaken(p_job, p_cool_down, v_previous.refused_at))
  then
    v_throttling := mdm._judge_throttling(p_job, v_previous, p_cool_down, p_length, v_throttling);
  end if;
  insert into mdm.aa_job_refusal select (v_throttling).*;
  return v_throttling.delayed_until;
end
$$;

-- Releases a locked job, and delays it until p_delayed_until. If that is NULL, the job goes behind the jobs that are
-- already due.
-- The delay is set by a separate update, because _release_locked would cap it at the kind's max_delay, which may be
-- shorter than the cool-down itself.
create or replace function mdm._release_throttled(p_job mdm.aa_job, p_reason text, p_delayed_until timestamptz)
returns void
language plpgsql
as $$
begin
  perform mdm._release_locked(array[p_job.id], array[interval '0'], p_reason, false);
  if p_delayed_until is null then
    return;
  end if;
  update mdm.aa_job j set available_at = p_delayed_until where j.id = p_job.id and (j.status = 'pending') is true;
  if p_job.limited_by is not null then  -- the delayed job is not next for its lock key or limit, so wake the next
    perform mdm._wake_next(array[p_job.id]);
  end if;
end
$$;

-- Releases a job that a provider has throttled, and starts a cool-down of its kind, tenant or lock key (p_scope). See
-- start_cool_down.
-- The throttled job goes behind the jobs that are already due, unless it gets a delay of its own.
create or replace function mdm._throttle_job(
  p_job_id bigint,
  p_lease_no bigint,
  p_delay interval,
  p_reason text,
  p_scope text)
returns jsonb
language plpgsql
as $$
declare
  c_length constant interval := mdm._cool_down_length(p_delay);
  v_name text;
  v_job mdm.aa_job;
  v_lock_key text;
  v_reason text;
  v_cool_down mdm.aa_job_cool_down;
  v_delayed_until timestamptz;
begin
  perform mdm._require_lease(p_job_id, p_lease_no);
  -- Lock the kind before the job. An operator who pauses a kind and then cancels its jobs locks in that order too, so
  -- the two cannot deadlock.
  v_name := mdm._lock_kind_for_cool_down((select j.job_kind from mdm.aa_job j where j.id = p_job_id));
  v_job := mdm._lock_leased(p_job_id, p_lease_no);
  v_lock_key := case p_scope when 'key' then v_job.lock_key end;
  v_reason := nullif(mdm._redact_error(p_job_id, p_reason), '');
  v_cool_down := mdm._add_cool_down(coalesce(mdm._name_with_key(v_name, v_lock_key), v_name),
    p_scope <> 'kind' or mdm.bound_tenants() is not null, v_job, c_length, v_reason);
  v_delayed_until := mdm._record_throttling(v_job, v_cool_down, c_length);
  perform mdm._release_throttled(v_job, coalesce(v_reason, 'rate limited'), v_delayed_until);
  -- A lock key that cools down needs a timer, which wakes its jobs afterwards. A claim sets that timer when it finds a
  -- due job of the key and parks it (takes it out of the queue). Normally that is the throttled job, but claims do not
  -- see a job that is delayed. So wake another job that waits for the key, for a claim to find instead.
  if v_lock_key is not null and v_delayed_until is not null then
    perform mdm._unpark_jobs(
      array(select w.id from mdm._waiting_jobs(mdm._key_limit(v_job.tenant_id, v_lock_key), 1) w), 'key');
  end if;
  return jsonb_strip_nulls(jsonb_build_object('limit_name', v_name, 'per_tenant', v_cool_down.per_tenant,
    'lock_key', v_lock_key, 'ends_at', v_cool_down.ends_at,
    'ends_in', date_part('epoch', v_cool_down.ends_at - clock_timestamp())));
end
$$;
