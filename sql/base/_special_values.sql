-- Names for the values that have a special meaning in a column. Each function is a single SQL expression without a
-- SET clause, so the planner inlines it: a call costs nothing, and still matches the indexes.

-- Returns the available_at at which a workflow or a batch's callback waits, so that no claim finds the job.
-- This is the first time that enqueue refuses, so no ordinary job has it. To ask whether a job is waiting, use
-- _is_waiting.
create or replace function mdm._waiting_time()
returns timestamptz
language sql
immutable
parallel safe
as $$
  select timestamptz '9999-12-31 00:00:00+00';
$$;

-- Returns whether a job with this available_at may have an open wait. False means that it certainly has none.
-- Callbacks enqueued before version 0.3.0 wait one day earlier, where ordinary jobs can be too. So the time can only
-- rule a job out, which saves the call of _is_waiting on a hot path.
create or replace function mdm._may_be_waiting(p_available_at timestamptz)
returns boolean
language sql
immutable
parallel safe
as $$
  select p_available_at >= timestamptz '9999-12-30 00:00:00+00';
$$;

-- Returns whether a job is a Celery task, given its kind's redact and its payload. For an unknown (NULL) payload,
-- returns false if the kind cannot have tasks, and otherwise NULL.
-- The Celery integration stores a task's message under the key "message", and has its kinds redact that key. Its
-- released versions mark a task in no other way. v_job repeats the expression, because its readers may not call this.
create or replace function mdm._is_celery_task(p_redact text[], p_payload jsonb)
returns boolean
language sql
immutable
parallel safe
as $$
  select 'message' = any (p_redact) and p_payload ?& '{task,id,queue,message}';
$$;

-- Returns the name of a job's Django or Celery task if many tasks share its kind, and otherwise NULL.
-- All Django tasks of a queue share a kind, and so do the Celery tasks that have none of their own in a queue. Only the
-- payload tells them apart. v_job repeats the expression, and the runner's log has it in logs.py.
create or replace function mdm._task_name(p_job_kind text, p_payload jsonb)
returns text
language sql
immutable
parallel safe
as $$
  select nullif(left(case
    when p_job_kind like 'django.%' then p_payload ->> 'django_task'
    when p_job_kind like 'celery:%' then p_payload ->> 'task'
  end, 300), '');
$$;

-- Returns the value of claimed_together that keeps recovery from blaming a job for a crash, and so refunds its attempt.
-- claimed_together counts the jobs of a claim, and recovery blames a job only if the count is 1. Recovery sets this
-- value when a job that was claimed alone turns out to have shared its process, or the process did not crash.
create or replace function mdm._not_to_blame()
returns int
language sql
immutable
parallel safe
as $$
  select 2;
$$;

-- Returns whether a job had not started since its enqueue or replay when it got this lease.
-- A claim overwrites claimed_together, so the lowest bit of its random lease number keeps whether that was NULL.
create or replace function mdm._is_first_lease(p_lease_no bigint)
returns boolean
language sql
immutable
parallel safe
as $$
  select p_lease_no & 1 = 1;
$$;

-- Returns the reason with which yield_job releases a job.
-- The runner recognizes this text too, as GAVE_WAY.
create or replace function mdm._yield_reason()
returns text
language sql
immutable
parallel safe
as $$
  select 'gave way to other jobs';
$$;

-- Returns whether a pending job that is not due waits for a token of a runner's own rates. Inlined.
-- A job that has never started was due when it was released, so its time is a runner's choice. After a start, that
-- time could be a handler's own, as of a snooze, unless the job has given way. That restarts its count of releases.
create or replace function mdm._is_postponed_by_runner(p_job mdm.aa_job)
returns boolean
language sql
immutable
parallel safe
as $$
  select p_job.releases > 0
    and (p_job.claimed_together is null
      or (p_job.releases = 1 and p_job.last_error = 'released: ' || mdm._yield_reason()));
$$;

-- Returns the name of the step that keeps the error of the attempt with this lease.
-- The errors of failed attempts are stored as steps, under names that handlers may not use.
create or replace function mdm._attempt_step(p_lease_no bigint)
returns text
language sql
immutable
parallel safe
as $$
  select 'attempt ' || p_lease_no::text;
$$;

-- Returns whether a step name is reserved for the error of a failed attempt.
-- This must stay the predicate of ix_aa_job_step_attempt.
create or replace function mdm._is_attempt_step(p_name text)
returns boolean
language sql
immutable
parallel safe
as $$
  select p_name like 'attempt %';
$$;

-- Returns whether a step with this name is work that a handler has done.
-- The other steps are the records of the engine and of runners.
create or replace function mdm._is_handler_step(p_name text)
returns boolean
language sql
immutable
parallel safe
as $$
  select p_name not in ('progress', 'result', 'traceback')
    and not starts_with(p_name, 'jobrunner.')
    and not mdm._is_attempt_step(p_name);
$$;

-- Returns the JSON that marks a failed attempt whose job was alone in a process that died.
-- Recovery merges this mark into the value of the attempt's step.
create or replace function mdm._crash_mark()
returns jsonb
language sql
immutable
parallel safe
as $$
  select jsonb '{"crashed": true}';
$$;

-- Returns the tenant, or the nil UUID for NULL.
-- Tenant policies and the index of lock keys compare "no tenant" as the nil UUID, because NULL equals nothing.
create or replace function mdm._tenant_or_nil(p_tenant_id uuid)
returns uuid
language sql
immutable
parallel safe
as $$
  select coalesce(p_tenant_id, uuid '00000000-0000-0000-0000-000000000000');
$$;

-- Returns whether a kind is paused at the time p_at.
-- v_job_counts, the built-in kinds and the Python package may not call this function, and repeat its expression.
create or replace function mdm._is_paused(p_kind mdm.aa_job_kind, p_at timestamptz)
returns boolean
language sql
immutable
parallel safe
as $$
  select (p_kind.paused_until > p_at) is true;
$$;

-- Returns whether a shared limit has max_rate_per_tenant.
create or replace function mdm._has_shared_tenant_rate(p_shared_limit text)
returns boolean
language plpgsql
stable
parallel safe
as $$
begin
  return exists (
    select from mdm.aa_job_shared_limit s where s.name = p_shared_limit and s.max_rate_per_tenant is not null);
end
$$;

-- Returns whether the tenants of a kind take turns.
-- A rate per tenant implies turns. Otherwise other tenants would wait until a large backlog has been parked.
create or replace function mdm._is_fair(p_kind mdm.aa_job_kind)
returns boolean
language sql
stable
parallel safe
as $$
  select p_kind.fair or p_kind.max_rate_per_tenant is not null
    or (p_kind.shared_limit is not null and mdm._has_shared_tenant_rate(p_kind.shared_limit));
$$;

-- Returns the turn_of of a new job.
-- In a fair kind the tenants take turns. Jobs without a tenant share the last turn, the highest UUID, because NULL in
-- turn_of means that the kind was not fair at enqueue.
create or replace function mdm._turn_of(p_fair boolean, p_tenant_id uuid)
returns uuid
language sql
immutable
parallel safe
as $$
  select case when p_fair then coalesce(p_tenant_id, uuid 'ffffffff-ffff-ffff-ffff-ffffffffffff') end;
$$;

-- Returns p_count + 1, but at most the largest integer.
-- Counters stop there so that an overflow never keeps a job from being released or recovered.
create or replace function mdm._increment(p_count int)
returns int
language sql
immutable
parallel safe
as $$
  select least(p_count, 2147483646) + 1;
$$;

-- Returns the lowest priority number.
-- The result is a bigint, like that of _beyond_priorities, so that a range of priorities can end after the largest
-- integer.
create or replace function mdm._lowest_priority()
returns bigint
language sql
immutable
parallel safe
as $$
  select (-2147483648)::bigint;
$$;

-- Returns a number above all priorities.
create or replace function mdm._beyond_priorities()
returns bigint
language sql
immutable
parallel safe
as $$
  select 2147483648;
$$;

-- Returns the maximum size of a stored error text.
-- Longer error texts are truncated.
create or replace function mdm._max_error_bytes()
returns int
language sql
immutable
parallel safe
as $$
  select 8192;
$$;
