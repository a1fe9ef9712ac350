-- The rules for a new wait and for a signal. enqueue_jobs checks the children themselves.

create or replace function mdm._check_signal_key(p_key text)
returns text
language plpgsql
as $$
begin
  if coalesce(octet_length(p_key), 0) not between 1 and 255 then
    perform mdm._raise('MJ005', format('the key of a signal has %s bytes', coalesce(octet_length(p_key), 0)), null,
      'Use a key of 1 to 255 bytes.');
  end if;
  return p_key;
end
$$;

comment on function mdm._check_signal_key(text) is 'Returns p_key, or raises MJ005. Private.';

-- A day in the caller's time zone is not always 24 hours, so durations count in seconds.
create or replace function mdm._time_after(p_duration interval, p_what text)
returns timestamptz
language plpgsql
as $$
begin
  if p_duration not between interval '0' and interval '100 years' then
    perform mdm._raise('MJ005', format('%s is %s', p_what, p_duration), null, 'Use a duration of 0 to 100 years.');
  end if;
  return clock_timestamp() + make_interval(secs => extract(epoch from p_duration));
end
$$;

comment on function mdm._time_after(interval, text) is
  'Returns the time at which a duration ends, or NULL for NULL. Raises MJ005 if it is out of range. Private.';

-- Returns the end of the timeout or sleep.
create or replace function mdm._check_wait_items(p_job mdm.aa_job, p_name text, p_jobs jsonb, p_timeout interval)
returns timestamptz
language plpgsql
as $$
declare
  c_max_items constant int := 100000;
  v_bad record;
begin
  if jsonb_typeof(p_jobs) is distinct from 'array' then
    perform mdm._raise('MJ005', 'p_jobs is not a JSON array', null,
      'Pass [{"job_kind": "...", "payload": {...}}, {"signal": "..."}, ...], or [] to wait for nothing.');
  elsif jsonb_array_length(p_jobs) > c_max_items then
    perform mdm._raise('MJ005',
      format('wait %L is for %s jobs and signals, the limit is %s', p_name, jsonb_array_length(p_jobs), c_max_items),
      null, 'Give each child more work, or let children wait for children of their own.');
  end if;

  select c.ord, c.problem
  into v_bad
  from (
    select e.ord, case
      when jsonb_typeof(e.item) <> 'object' then 'is not an object'
      when e.item ? 'signal' and (jsonb_typeof(e.item -> 'signal') <> 'string' or e.item - 'signal' <> '{}')
        then 'is a signal, which has only its key'
      when e.item ? 'sleep'
        and (jsonb_array_length(p_jobs) > 1 or p_timeout is not null or e.item - 'sleep' <> '{}'
          or jsonb_typeof(e.item -> 'sleep') <> 'string')
        then 'is a sleep, which must be the only element, and takes an interval and no timeout'
      -- A login that sees the job may resolve its waits, so it must see all children.
      when (e.item ->> 'tenant_id')::uuid <> p_job.tenant_id then 'has another tenant than the job that waits'
    end as problem
    from jsonb_array_elements(p_jobs) with ordinality e (item, ord)) c
  where c.problem is not null
  limit 1;
  if found then
    perform mdm._raise('MJ005', format('element %s of wait %L %s', v_bad.ord, p_name, v_bad.problem), null,
      'An element is a job as in mdm.enqueue_jobs, {"signal": "key"} or {"sleep": "1 hour"}. Children get the tenant '
      'of their parent; only a job without one may name others.');
  end if;
  if p_jobs -> 0 ? 'sleep' then
    return mdm._time_after((p_jobs -> 0 ->> 'sleep')::interval, format('the sleep %L', p_name));
  end if;
  return mdm._time_after(p_timeout, format('the timeout of wait %L', p_name));
end
$$;

comment on function mdm._check_wait_items(mdm.aa_job, text, jsonb, interval) is
  'Raises MJ005 unless a job may wait for these items. Private.';

-- Returns the depth of the wait. Cancelling and replaying recurse that deep, and the handler reads all its waits at
-- each start.
create or replace function mdm._check_new_wait(p_job_id bigint, p_wait_no int, p_name text)
returns int
language plpgsql
as $$
declare
  c_max_waits constant int := 1000;
  c_max_depth constant int := 100;
  v_depth int := coalesce((
    select (select w.depth + 1 from mdm.aa_job_wait w where w.job_id = i.job_id and w.wait_no = i.wait_no)
    from mdm.aa_job_wait_item i
    where i.child_id = p_job_id and (i.wait_no > 0) is true
    limit 1), 0);
begin
  if coalesce(octet_length(p_name), 0) not between 1 and 200 then
    perform mdm._raise('MJ005', format('the name of a wait has %s bytes', coalesce(octet_length(p_name), 0)), null,
      'Use a name of 1 to 200 bytes.');
  elsif p_wait_no > c_max_waits then
    perform mdm._raise('MJ005', format('job %s has waited %s times, which is the limit', p_job_id, c_max_waits), null,
      'Wait for lists of jobs, or enqueue a new job that continues the work.');
  elsif v_depth >= c_max_depth then
    perform mdm._raise('MJ005', format('job %s has %s workflows above it, which is the limit', p_job_id, v_depth),
      null, 'Check that the recursion ends, or wait in a loop instead.');
  end if;
  return v_depth;
end
$$;

comment on function mdm._check_new_wait(bigint, int, text) is
  'Raises MJ005 for an invalid name, too many waits or too deep a workflow. Private.';

-- A workflow blocks its strict lock key while it waits, so a later job with that key could never start.
create or replace function mdm._check_strict_keys(p_job_id bigint, p_jobs jsonb)
returns void
language plpgsql
as $$
declare
  c_ids constant bigint[] := p_job_id || array(select mdm._waiting_ancestors(p_job_id));
  v_blocker record;
begin
  select a.id, a.lock_key
  into v_blocker
  from unnest(c_ids) c (id)
  cross join lateral (
    select j.id, j.job_kind, j.tenant_id, j.lock_key from mdm.aa_job j where j.id = c.id offset 0) a
  where a.job_kind = any (mdm._strict_kinds())
    and mdm._is_workflow(a.id)
    and exists (
      select
      from jsonb_array_elements(p_jobs) e (job)
      where e.job ->> 'lock_key' = a.lock_key
        and (e.job ->> 'tenant_id')::uuid is not distinct from a.tenant_id)
  limit 1;
  if found then
    perform mdm._raise('MJ005',
      format('a child has the lock key %L, which job %s keeps until it is done', v_blocker.lock_key, v_blocker.id),
      'The kind of that job has strict_order, so each would wait for the other.',
      'Give the child no lock key, or another.');
  end if;
end
$$;

comment on function mdm._check_strict_keys(bigint, jsonb) is
  'Raises MJ005 if one of these children needs a lock key that the job or an ancestor blocks. Private.';
