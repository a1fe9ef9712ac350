-- Releasing running jobs: returning them to the queue without using an attempt.

-- Returns p_delay limited to the range from 0 to p_max_delay, or NULL if p_delay is NULL.
-- The CASE keeps NULL, which GREATEST would turn into 0.
create or replace function mdm._clamp_delay(p_delay interval, p_max_delay interval)
returns interval
language sql
immutable
parallel safe
as $$
  select case
    -- Converted to seconds, because a day in the caller's time zone is not always 24 hours.
    when p_delay is not null
      then make_interval(secs => extract(epoch from least(greatest(p_delay, interval '0'), p_max_delay)))
  end;
$$;

-- Releases locked running jobs: makes them pending, and refunds their attempt.
-- A job that a newer job with the same idempotency key supersedes is marked done instead, unless it is only giving way.
-- p_retry_afters has one delay for each job, and with a NULL delay the job keeps its position in the queue. With
-- p_is_unstarted, no handler ran under these leases, so the tokens that the jobs took from rate limits are refunded.
--
-- The ids must be sorted, because width_bucket finds each job's position in p_retry_afters by binary search. A join
-- with the arrays could instead reuse a plan that was cached for a much smaller table.
create or replace function mdm._release_locked(
  p_job_ids bigint[],
  p_retry_afters interval[],
  p_reason text,
  p_is_unstarted boolean)
returns void
language plpgsql
as $$
declare
  v_now timestamptz := clock_timestamp();
  v_retired bigint[] := '{}'::bigint[];
  v_limited bigint[];
begin
  if p_is_unstarted then
    perform mdm._refund_tokens(p_job_ids);
    perform mdm._keep_requested_starts(p_job_ids);
  end if;
  if p_reason is distinct from mdm._yield_reason() then  -- a job that only gives way is not superseded
    v_retired := array(select r.id from mdm._retire_superseded(p_job_ids, null) r (id));
  end if;
  with released as (
    update mdm.aa_job j
    set status = 'pending',
      attempts = greatest(j.attempts - 1, 0),
      releases = mdm._increment(j.releases),
      -- A job that is isolated after crashes (run_alone), and whose handler asks for a delay, has run without crashing.
      -- Its isolation ends, or a job that polls in this way would keep a whole process idle for each poll.
      run_alone = j.run_alone and (p_is_unstarted or p_retry_afters[width_bucket(j.id, p_job_ids)] is null),
      available_at = coalesce(
        v_now + mdm._clamp_delay(p_retry_afters[width_bucket(j.id, p_job_ids)], (
          select k.max_delay
          from mdm.aa_job_kind k
          where k.job_kind = j.job_kind)),
        j.due_at,
        j.available_at),
      due_at = null,
      last_error = coalesce(mdm.cut_bytes('released: ' || p_reason, mdm._max_error_bytes()), j.last_error),
      claimed_together = case when not (p_is_unstarted and mdm._is_first_lease(j.lease_no)) then j.claimed_together end,
      claimed_by = null,
      claimed_at = null,
      heartbeat_at = null
    where j.id = any (p_job_ids)
      and j.id <> all (v_retired)
    returning j.id, j.limited_by)
  select array_agg(r.id)
  into v_limited
  from released r
  where r.limited_by is not null;
  perform mdm._note_activity(p_job_ids);

  if v_limited is not null or v_retired <> '{}' then
    perform mdm._wake_next(v_retired || v_limited);
  end if;
end
$$;

-- Returns those of these running jobs that are isolated (run_alone) while their worker also has another isolated job,
-- or NULL if there are none.
create or replace function mdm._isolated_beside_another(p_job_ids bigint[])
returns bigint[]
language plpgsql
stable
parallel safe
as $$
begin
  return (
    select array_agg(j.id)
    from mdm.aa_job j
    where j.id = any (p_job_ids)
      and case
        when j.run_alone
          then exists (select from mdm._running_suspects(j.claimed_by) s where s.run_alone and s.id <> j.id)
      end);
end
$$;

-- Releases the jobs that are running under the given leases, and returns their ids.
-- A worker that is already running an isolated job (run_alone) may release a second one unstarted. That job is
-- postponed, or the same worker would claim it again at once. It is woken after two minutes, or sooner for a worker
-- that is running no job suspected of causing crashes: see limits/_suspects.sql.
create or replace function mdm._release_leased_many(
  p_job_ids bigint[],
  p_lease_nos bigint[],
  p_retry_afters interval[],
  p_is_unstarted boolean)
returns bigint[]
language plpgsql
as $$
declare
  c_postponement constant interval := interval '2 minutes';
  v_locked record;
  v_isolated_ids bigint[];
begin
  if cardinality(p_retry_afters) <> cardinality(p_job_ids) then
    raise exception using errcode = 'MJ005',
      message = format('%s job ids but %s delays', cardinality(p_job_ids), cardinality(p_retry_afters)),
      hint = 'Pass one delay for each job id, or NULL for none.';
  end if;
  v_locked := mdm._lock_leased_many(p_job_ids, p_lease_nos, p_retry_afters);
  if p_is_unstarted and cardinality(p_job_ids) > coalesce(cardinality(v_locked.o_ids), 0) then
    perform mdm._undo_cancelled_claims(p_job_ids, p_lease_nos);
  end if;
  if p_is_unstarted and array_remove(v_locked.o_retry_afters, null) <> '{}' then
    perform mdm._keep_deadlines(v_locked.o_ids);
  end if;
  if p_is_unstarted then
    v_isolated_ids := mdm._isolated_beside_another(v_locked.o_ids);
  end if;
  if v_isolated_ids is not null then
    -- Ignore the delays that were requested for these jobs. A delay would cost them their position in the queue, which
    -- _postpone_suspects preserves.
    v_locked.o_retry_afters := array(
      select case when r.id <> all (v_isolated_ids) then r.delay end
      from unnest(v_locked.o_ids, v_locked.o_retry_afters) r (id, delay));
  end if;
  perform mdm._release_locked(v_locked.o_ids, v_locked.o_retry_afters, null, p_is_unstarted);
  if v_isolated_ids is not null then
    perform mdm._postpone_suspects(v_isolated_ids, c_postponement, p_gap => interval '0');
  end if;
  return v_locked.o_ids;
end
$$;

-- Releases the running jobs of a worker, except p_known_ids and locked ones, and returns their ids. Jobs that were
-- claimed after p_unstarted_after are released as not having started.
-- The server may still be executing a claim of the worker, so this function first waits for that claim.
create or replace function mdm._release_unknown(p_worker_id text, p_known_ids bigint[], p_unstarted_after timestamptz)
returns setof bigint
language plpgsql
as $$
declare
  v_jobs record;
begin
  perform mdm._await_claims(p_worker_id);
  for v_jobs in
    select (l.claimed_at > p_unstarted_after) is true as is_unstarted, array_agg(l.id order by l.id) as ids
    from (
      select j.id, j.claimed_at
      from mdm.aa_job j
      where j.status = 'running'
        and j.claimed_by = p_worker_id
        and j.id <> all (coalesce(p_known_ids, '{}'))
      order by j.id
      for no key update skip locked) l
    group by 1
  loop
    perform mdm._release_locked(
      v_jobs.ids, array_fill(null::interval, array[cardinality(v_jobs.ids)]), null, v_jobs.is_unstarted);
    return query select unnest(v_jobs.ids);
  end loop;
end
$$;
