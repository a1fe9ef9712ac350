-- Expiry. A job that has not started within expires_after of its first due time is cancelled. _expiries is the rule,
-- and follows from the job's row, so a changed setting also applies to waiting jobs. Claims apply it to every job that
-- they lock, and _expire_overdue finds the jobs that no claim reaches. Waits for no job. Writes aa_job and
-- aa_job_expiry.

-- Returns when a job expires under p_expires_after; NULL if the job has started or ended.
-- A job counts as started if claimed_together is set, which a claim does. A replay clears that column, except in a
-- workflow, and so does a worker that returns a first lease unused. attempts and lease_no would not do: a recovery can
-- reset both. A batch's callback is due so late that it cannot expire while it waits. Inlined.
create or replace function mdm._deadline(p_job mdm.aa_job, p_expires_after interval, p_first_due_at timestamptz)
returns timestamptz
language sql
stable
parallel safe
as $$
  select case
    when p_job.completed_at is null and p_job.claimed_together is null
      then coalesce(p_first_due_at, p_job.due_at, p_job.available_at) + p_expires_after
  end;
$$;

-- Returns when each of these jobs expires; NULL = never.
create or replace function mdm._expiries(p_job_ids bigint[])
returns table (id bigint, expires_at timestamptz)
language sql
stable
parallel safe
as $$
  select j.id,
    mdm._deadline(j,
      coalesce(e.expires_after, (select k.expires_after from mdm.aa_job_kind k where k.job_kind = j.job_kind)),
      e.first_due_at)
  from mdm.aa_job j
  left join lateral (select o.* from mdm.aa_job_expiry o where o.job_id = j.id offset 0) e on true
  where j.id = any (p_job_ids);
$$;

-- Tells the worker how soon the jobs that its claim is about to return expire, by setting mdm.claim_expiries.
-- A worker may hold a job for a while before starting it, and so has to know the deadline.
create or replace function mdm._report_expiries(p_job_ids bigint[])
returns void
language plpgsql
as $$
declare
  v_now timestamptz := clock_timestamp();
begin
  perform set_config('mdm.claim_expiries',
    coalesce(jsonb_object_agg(e.id, extract(epoch from e.expires_at - v_now))::text, ''), true)
  from mdm._expiries(p_job_ids) e
  where e.expires_at is not null;
end
$$;

-- Cancels those of the locked jobs that had expired at p_now, and returns their IDs.
-- An expired job that is also superseded is retired instead of cancelled, and its ID is returned too.
create or replace function mdm._expire_locked(p_job_ids bigint[], p_now timestamptz)
returns bigint[]
language plpgsql
as $$
declare
  v_ids bigint[];
  v_retired bigint[];
  v_limited bigint[];
begin
  select array_agg(e.id)
  into v_ids
  from mdm._expiries(p_job_ids) e
  where e.expires_at <= p_now;
  if v_ids is null then
    return array[]::bigint[];
  end if;
  -- The newer job will do the work, so nobody must be told that it was left undone.
  v_retired := array(select mdm._retire_superseded(v_ids, null));
  v_ids := mdm._array_except(v_ids, v_retired);

  with expired as (
    update mdm.aa_job j
    set status = 'failed',
      completed_at = clock_timestamp(),
      available_at = coalesce(j.due_at, j.available_at),
      due_at = null,
      last_error = 'expired: it did not start in time'
    where j.id = any (v_ids)
    returning j.id, j.limited_by, j.lock_key)
  select array_agg(e.id)
  into v_limited
  from expired e
  where e.limited_by is not null
    or e.lock_key is not null;
  perform mdm._record_deaths(v_ids, 'expired', null);
  perform mdm._watch_shared(v_ids);
  perform mdm._note_activity(v_ids);
  if v_limited is not null or v_retired <> '{}' then
    perform mdm._wake_next(v_retired || v_limited);
  end if;
  return v_ids || v_retired;
end
$$;

-- Returns when maintenance next has to check a job of aa_job_expiry; NULL if the job can no longer expire.
-- Nothing tells aa_job_expiry when a batch closes, or when a job comes back unstarted. So a job that runs under its
-- first lease is checked again in a minute. A callback that still waits has at least its whole time left, and is
-- checked after that time. The result is never in the past, where a scan may no longer look.
create or replace function mdm._expiry_check_at(p_job mdm.aa_job, p_expires_after interval, p_first_due_at timestamptz)
returns timestamptz
language sql
as $$
  select case
    when p_job.status = 'running' and mdm._is_first_lease(p_job.lease_no) then clock_timestamp() + interval '1 minute'
    when mdm._may_be_waiting(mdm._deadline(p_job, p_expires_after, p_first_due_at))
      then clock_timestamp() + p_expires_after
    when mdm._deadline(p_job, p_expires_after, p_first_due_at) < clock_timestamp() then clock_timestamp()
    else mdm._deadline(p_job, p_expires_after, p_first_due_at)
  end;
$$;

-- Sets the time of maintenance's next expiry check, for those of the given jobs that have a row in aa_job_expiry.
create or replace function mdm._plan_expiry_checks(p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  update mdm.aa_job_expiry e
  set check_at = (
    select mdm._expiry_check_at(j,
      coalesce(e.expires_after, (select k.expires_after from mdm.aa_job_kind k where k.job_kind = j.job_kind)),
      e.first_due_at)
    from mdm.aa_job j
    where j.id = e.job_id)
  where e.job_id = any (p_job_ids);
end
$$;

-- Makes a locked job's expiry count from the due time that a user has just given it.
create or replace function mdm._restart_expiry(p_job_id bigint)
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
begin
  update mdm.aa_job_expiry e set first_due_at = null where e.job_id = p_job_id;
  if found then
    perform mdm._plan_expiry_checks(array[p_job_id]);
  end if;
end
$$;

-- Saves the first due time of locked running jobs that are about to be postponed, if they can still expire.
-- A worker that postpones a job again and again, as for a rate limit of its own, must not put off the job's expiry.
create or replace function mdm._keep_deadlines(p_job_ids bigint[])
returns void
language plpgsql
as $$
begin
  insert into mdm.aa_job_expiry as e (job_id, first_due_at, check_at)
  select j.id, coalesce(j.due_at, j.available_at), clock_timestamp()
  from mdm.aa_job j
  where j.id = any (p_job_ids)
    and mdm._is_first_lease(j.lease_no)
    and (j.job_kind = any (array(select k.job_kind from mdm.aa_job_kind k where k.expires_after is not null))
      or (select true from mdm.aa_job_expiry o where o.job_id = j.id)) is true
  on conflict (job_id) do update
  set first_due_at = excluded.first_due_at
  where e.first_due_at is null;
end
$$;

-- Gives new or locked jobs an expires_after of their own. The arrays are parallel, and a pair with a NULL is skipped.
create or replace function mdm._set_expiries(p_job_ids bigint[], p_expiries interval[])
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
begin
  insert into mdm.aa_job_expiry as e (job_id, expires_after, check_at)
  -- A list may update a job several times, and then the last value counts.
  select distinct on (u.job_id) u.job_id, u.expires_after,
    (select mdm._expiry_check_at(j, u.expires_after, null) from mdm.aa_job j where j.id = u.job_id)
  from unnest(p_job_ids, p_expiries) with ordinality u (job_id, expires_after, ord)
  where u.job_id is not null
    and u.expires_after is not null
  order by u.job_id, u.ord desc
  on conflict (job_id) do update
  set expires_after = excluded.expires_after,
    check_at = case
      when e.first_due_at is null then excluded.check_at
      else greatest(e.first_due_at + excluded.expires_after, clock_timestamp())
    end;
end
$$;

-- Cancels up to p_limit jobs that had expired at p_now, skipping locked ones.
create or replace function mdm._expire_overdue(
  p_limit int,
  p_now timestamptz,
  out o_expired int,
  out o_has_more boolean)
returns record
language plpgsql
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_sees_all_tenants constant boolean := mdm.bound_tenants() is null;
  v_since timestamptz;
  v_kind record;
  v_checked_ids bigint[];
  v_ids bigint[];
begin
  v_since := mdm._begin_scan('expiry', interval '10 minutes');
  -- The lock makes a replay wait, so that its check_at comes after the one that is set below.
  v_checked_ids := array(
    select e.job_id
    from mdm.aa_job_expiry e
    where e.check_at between v_since and p_now
      and (c_sees_all_tenants or (select true from mdm.aa_job j where j.id = e.job_id))
    order by e.check_at
    limit p_limit
    for no key update skip locked);
  v_ids := array(select e.id from mdm._expiries(v_checked_ids) e where e.expires_at <= p_now);

  for v_kind in
    select k.job_kind, p_now - k.expires_after as due_before
    from mdm.aa_job_kind k
    where k.expires_after is not null
  loop
    v_ids := v_ids || array(
      select o.id
      from (
        select j.id, j.claimed_together
        from mdm._unparked_jobs(v_kind.job_kind, mdm._times_until(v_kind.due_before)) j
        union all
        select j.id, j.claimed_together
        from mdm._parked_jobs(v_kind.job_kind) j
        where j.due_at <= v_kind.due_before) o
      where o.claimed_together is null
        and (select e.expires_after from mdm.aa_job_expiry e where e.job_id = o.id) is null
        and o.id <> all (v_ids)
      limit p_limit - cardinality(v_ids));
  end loop;

  o_expired := cardinality(mdm._expire_locked(
    array(select j.id from mdm.aa_job j where j.id = any (v_ids) for update skip locked), p_now));
  perform mdm._plan_expiry_checks(v_checked_ids);
  -- Jobs that another session has locked stay at the front, so they alone are no reason to come back.
  o_has_more := (v_ids = '{}' or o_expired > 0) and greatest(cardinality(v_ids), cardinality(v_checked_ids)) >= p_limit;
  if cardinality(v_checked_ids) < p_limit then
    perform mdm._end_scan('expiry', p_now);
  end if;
end
$$;
