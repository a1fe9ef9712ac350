-- The idempotency key of a cancelled job. A job that was cancelled before its handler ever ran holds its key only
-- against the same payload and requested start, so that it can be corrected and enqueued again.
-- Writes aa_job_step and aa_job.
--
-- The job's row tells both facts until something moves its available_at or replays it. They are then saved in the step
-- jobrunner.start, so an enqueue pays nothing for them.

-- Returns whether a job's row shows that its handler may have run. An adopted job has attempts, but no claim. Inlined.
create or replace function mdm._shows_a_run(p_job mdm.aa_job)
returns boolean
language sql
immutable
parallel safe
as $$
  select p_job.claimed_together is not null or p_job.attempts > 0;
$$;

-- Saves the requested start of those locked jobs that have an idempotency key, before their available_at is moved.
-- The first value stays.
create or replace function mdm._keep_requested_starts(p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
begin
  insert into mdm.aa_job_step (job_id, name, value)
  select j.id, 'jobrunner.start', to_jsonb(coalesce(j.due_at, j.available_at))
  from mdm.aa_job j
  where j.id = any (p_job_ids)
    and (j.idempotency_key = j.idempotency_key) is true  -- it has a key; this form keeps the planner to the primary key
    and (j.releases = 0 and (not mdm._shows_a_run(j) or j.status = 'running' and mdm._is_first_lease(j.lease_no)))
      is true
  on conflict do nothing;
end
$$;

-- Saves what a replay erases from the row of a locked job: its requested start, or that its handler has run.
create or replace function mdm._keep_key_through_replay(p_job mdm.aa_job)
returns void
language plpgsql
as $$
begin
  if p_job.idempotency_key is null then
    return;
  elsif mdm._shows_a_run(p_job) then
    insert into mdm.aa_job_step (job_id, name, value)
    values (p_job.id, 'jobrunner.start', '"ran"')
    on conflict (job_id, name) do update
    set value = excluded.value;
  else
    perform mdm._keep_requested_starts(array[p_job.id]);
  end if;
end
$$;

-- Erases the claim of those of these jobs that have an idempotency key, and were cancelled under their first lease. The
-- worker has said that it never called their handlers, as when it had prefetched them. Skips locked jobs.
create or replace function mdm._undo_cancelled_claims(p_job_ids bigint[], p_lease_nos bigint[])
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
begin
  update mdm.aa_job j
  set attempts = greatest(j.attempts - 1, 0),
    claimed_together = null,
    claimed_by = null,
    claimed_at = null,
    heartbeat_at = null
  where j.id = any (array(
    select l.id
    from unnest(p_job_ids, p_lease_nos) u (job_id, lease_no)
    cross join lateral (
      select o.id
      from mdm.aa_job o
      where o.id = u.job_id
        and (o.status = 'failed' and o.lease_no = u.lease_no and mdm._is_first_lease(o.lease_no)
          and o.claimed_by is not null and o.idempotency_key is not null) is true  -- IS TRUE: use the primary key
      for no key update skip locked) l));
end
$$;

-- Returns whether any of a job's work may have been done, by its handler, by an earlier job of its workflow, or by the
-- members of the batch whose callback it is. A closed batch leaves only its counts in the payload.
create or replace function mdm._has_begun(p_job mdm.aa_job)
returns boolean
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
begin
  return p_job.status <> 'failed'
    or mdm._shows_a_run(p_job)
    or mdm._first_job(p_job.id) <> p_job.id
    or (p_job.payload -> 'batch' ?& '{done,dlq,failed,deleted}') is true
    or exists (select from mdm.aa_job_wait w where w.job_id = p_job.id)
    or exists (
      select
      from mdm.aa_job_step s
      where s.job_id = p_job.id
        and (not s.name ^@ 'jobrunner.' or (s.name = 'jobrunner.start' and s.value = '"ran"')));
end
$$;

-- Returns whether the newest job of an idempotency key leaves that key to a request with this payload and start.
-- No job of the key may have begun. All starts up to the job's creation mean "at once". A job that a release before
-- 0.19.0 has postponed has lost its requested start, so only its payload is compared.
create or replace function mdm._leaves_key_to(p_job_id bigint, p_payload jsonb, p_available_at timestamptz)
returns boolean
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
declare
  c_job constant mdm.aa_job := (select j from mdm.aa_job j where j.id = p_job_id);
  v_start timestamptz;
begin
  if c_job.id is null then
    return true;
  elsif mdm._has_begun(c_job) then
    return false;
  end if;
  v_start := coalesce(
    (select (s.value #>> '{}')::timestamptz
    from mdm.aa_job_step s
    where s.job_id = p_job_id and s.name = 'jobrunner.start'),
    case when c_job.releases = 0 then c_job.available_at else p_available_at end);
  if c_job.payload = coalesce(p_payload, '{}')
    and greatest(v_start, c_job.created_at) = greatest(p_available_at, c_job.created_at)
  then
    return false;
  end if;
  -- One branch with a tenant and one without, as in _newest_of_key.
  return not exists (
    select
    from mdm.aa_job o
    where o.tenant_id = c_job.tenant_id
      and o.job_kind = c_job.job_kind
      and o.idempotency_key = c_job.idempotency_key
      and o.key_no < c_job.key_no
      and mdm._has_begun(o)
    union all
    select
    from mdm.aa_job o
    where c_job.tenant_id is null
      and o.tenant_id is null
      and o.job_kind = c_job.job_kind
      and o.idempotency_key = c_job.idempotency_key
      and o.key_no < c_job.key_no
      and mdm._has_begun(o));
end
$$;
