-- The rules for a new wait and for a signal. enqueue_jobs checks the children themselves.

-- Validates the key of a signal, and returns it. Raises MJ005 unless the key has 1 to 255 bytes.
create or replace function mdm._check_signal_key(p_key text)
returns text
language plpgsql
as $$
begin
  if coalesce(octet_length(p_key), 0) not between 1 and 255 then
    raise exception using errcode = 'MJ005',
      message = format('the key of a signal has %s bytes', coalesce(octet_length(p_key), 0)),
      hint = 'Use a key of 1 to 255 bytes.';
  end if;
  return p_key;
end
$$;

-- Returns the time at which a duration that starts now ends, or NULL for NULL. Raises MJ005 unless the duration is
-- between 0 and 100 years.
-- A day in the caller's time zone is not always 24 hours, so durations count in seconds.
create or replace function mdm._time_after(p_duration interval, p_what text)
returns timestamptz
language plpgsql
as $$
begin
  if p_duration not between interval '0' and interval '100 years' then
    raise exception using errcode = 'MJ005', message = format('%s is %s', p_what, p_duration),
      hint = 'Use a duration of 0 to 100 years.';
  end if;
  return clock_timestamp() + make_interval(secs => extract(epoch from p_duration));
end
$$;

-- Returns the deadline of a wait, which is the end of its timeout or sleep, or NULL if it has neither. Raises MJ005 if
-- the deadline is out of range.
-- A time that has passed counts as now, because resolve_waits might otherwise skip the deadline's event.
create or replace function mdm._deadline_of(p_request mdm._wait_request)
returns timestamptz
language plpgsql
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  c_sleep constant jsonb := jsonb_path_query_first(
    p_request.items, '$[*] ? (exists(@.sleep) || exists(@.sleep_until))');
  c_what constant text := format(
    case when c_sleep is null then 'the timeout of wait %L' else 'the sleep %L' end, p_request.name);
  v_time timestamptz;
begin
  if c_sleep ? 'sleep_until' then
    v_time := greatest(mdm._parse_time(c_sleep ->> 'sleep_until', c_what, false), c_now);
    if v_time > c_now + interval '100 years' then
      raise exception using errcode = 'MJ005', message = format('%s ends at %s', c_what, v_time),
        hint = 'Use a time within 100 years.';
    end if;
    return v_time;
  end if;
  return mdm._time_after(coalesce((c_sleep ->> 'sleep')::interval, p_request.timeout), c_what);
end
$$;

-- Parses the JSON argument of open_waits into one request for each wait.
-- A request includes the wait's number and depth. If the job has already saved a wait with that name, the request also
-- has the state and size of the saved wait.
create or replace function mdm._parse_waits(p_waits jsonb)
returns mdm._wait_request[]
language plpgsql
as $$
begin
  return array(
    select (g.job_id, (select j.tenant_id from mdm.aa_job j where j.id = g.job_id),
      coalesce(o.wait_no, n.last_no + count(*) filter (where o.wait_no is null) over so_far),
      g.name, g.jobs, coalesce(g.until, 'all'), g.timeout, g.note,
      coalesce((
        select (select w.depth + 1 from mdm.aa_job_wait w where w.job_id = i.job_id and w.wait_no = i.wait_no)
        from mdm.aa_job_wait_item i
        where i.child_id = g.job_id and (i.wait_no > 0) is true
        limit 1), 0),
      o.state, o.size)::mdm._wait_request
    from rows from (
        jsonb_to_recordset(p_waits) as (job_id bigint, name text, jobs jsonb, timeout interval, until text, note jsonb))
      with ordinality g (job_id, name, jobs, timeout, until, note, ord)
    cross join lateral (
      select coalesce(max(w.wait_no), 0) as last_no from mdm.aa_job_wait w where w.job_id = g.job_id) n
    left join lateral (
      select w.wait_no, w.state, w.size from mdm.aa_job_wait w where w.job_id = g.job_id and w.name = g.name offset 0) o
      on true
    window so_far as (partition by g.job_id order by g.ord)
    order by g.ord);
end
$$;

-- Raises MJ005 unless each of these waits is valid, and its job may begin it.
-- The depth of a workflow is limited, because cancelling and replaying recurse that deep. The number of a job's waits
-- is limited, because its handler reads them all at each start. A wait that can end early may have fewer items than
-- others, because it reads them all whenever one of them ends.
create or replace function mdm._check_waits(p_requests mdm._wait_request[])
returns void
language plpgsql
as $$
declare
  c_max_items constant int := 100000;
  c_max_early_items constant int := 1000;
  c_max_waits constant int := 1000;
  c_max_depth constant int := 100;
  v_problem text[];  -- a message and a hint
begin
  select c.problem
  into v_problem
  from (
    select case
      when jsonb_typeof(r.items) is distinct from 'array' then array['p_jobs is not a JSON array',
        mdm._json_hint(r.items,
          'Pass [{"job_kind": "...", "payload": {...}}, {"signal": "..."}, ...], or [] to wait for nothing.')]
      when coalesce(octet_length(r.name), 0) not between 1 and 200 then array[
        format('the name of a wait has %s bytes', coalesce(octet_length(r.name), 0)), 'Use a name of 1 to 200 bytes.']
      when r.until not in ('all', 'first', 'failure') then array[
        format('wait %L has the until %L', r.name, r.until), 'Use all, first or failure.']
      when jsonb_array_length(r.items) > m.max_items then array[
        format('wait %L is for %s jobs and signals, the limit is %s', r.name, jsonb_array_length(r.items), m.max_items),
        'Give each child more work, or let children wait for children of their own.']
      when r.old_state = 'closed' or count(*) over (partition by r.job_id, r.name) > 1 then array[
        format('wait %L of job %s has ended, or is listed twice', r.name, r.job_id),
        'Give each wait its own name. mdm.get_history has the outcomes of those that have ended.']
      when lag(r.items <> '[]') over (partition by r.job_id order by r.ordinality) then array[
        format('wait %L comes after one that suspends job %s', r.name, r.job_id), 'Open it in the next run.']
      when r.old_size <> jsonb_array_length(r.items) then array[
        format('wait %L was for %s items, and is now for %s', r.name, r.old_size, jsonb_array_length(r.items)),
        'A replayed job must wait for the same things. Build the list from the payload, steps and earlier waits.']
      when s.sleeps > 0 and r.timeout is not null then array[
        format('wait %L has both a sleep and a timeout', r.name), 'Leave out the timeout: the sleep ends the wait.']
      when s.sleeps > 1 then array[format('wait %L has %s sleeps', r.name, s.sleeps), 'Keep only the earliest.']
      when s.sleeps > 0 and jsonb_array_length(r.items) > 1 and r.until <> 'first' then array[
        format('wait %L has a sleep among other elements', r.name), 'Use a timeout instead, or wait until the first.']
      when r.wait_no > c_max_waits then array[
        format('job %s has waited %s times, which is the limit', r.job_id, c_max_waits),
        'Wait for lists of jobs, or continue in a new job: ctx.continue_with, or mdm.continue_job.']
      when r.depth >= c_max_depth then array[
        format('job %s has %s workflows above it, which is the limit', r.job_id, r.depth),
        'Check that the recursion ends, or wait in a loop instead.']
      else (
        select array[format('element %s of wait %L %s', p.ord, r.name, p.problem),
          'An element is a job as in mdm.enqueue_jobs, {"signal": "key"} or {"sleep": "1 hour"}. Children get the '
          'tenant of their parent; only a job without one may name others.']
        from (
          select e.ord, case
            when jsonb_typeof(e.item) <> 'object' then 'is not an object'
            when e.item ? 'signal' and (jsonb_typeof(e.item -> 'signal') <> 'string'
                or e.item - 'signal' not in ('{}', '{"own": true}'))
              then 'is a signal, which has only its key'
            when e.item ?| '{sleep,sleep_until}' and not (e.item - '{sleep,sleep_until}'::text[] = '{}'
                and jsonb_typeof(coalesce(e.item -> 'sleep', e.item -> 'sleep_until')) = 'string')
              then 'is a sleep, which has only an interval or a time, as text'
            -- A login that sees the job may resolve its waits, so it must see all children.
            when (e.item ->> 'tenant_id')::uuid <> r.tenant_id then 'has another tenant than the job that waits'
          end as problem
          from jsonb_array_elements(r.items) with ordinality e (item, ord)) p
        where p.problem is not null
        limit 1)
    end as problem
    from unnest(p_requests) with ordinality r
    cross join lateral (
      select jsonb_array_length(
        jsonb_path_query_array(r.items, '$[*].sleep') || jsonb_path_query_array(r.items, '$[*].sleep_until'))
      offset 0) s (sleeps)
    cross join lateral (values (case r.until when 'all' then c_max_items else c_max_early_items end)) m (max_items)) c
  where c.problem is not null
  limit 1;
  if found then
    raise exception using errcode = 'MJ005', message = v_problem[1], hint = v_problem[2];
  end if;
end
$$;

-- Raises MJ005 if one of the children p_jobs needs a lock key that the waiting job or one of its ancestors blocks.
-- Under strict_order, a workflow blocks its lock key while it waits, so a later job with that key could never start.
create or replace function mdm._check_strict_keys(p_job_id bigint, p_jobs jsonb)
returns void
language plpgsql
as $$
declare
  c_ids constant bigint[] := p_job_id || array(select a.id from mdm._waiting_ancestors(p_job_id) a (id));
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
    raise exception using errcode = 'MJ005',
      message = format('a child has the lock key %L, which job %s keeps until it is done', v_blocker.lock_key,
        v_blocker.id),
      detail = 'The kind of that job has strict_order, so each would wait for the other.',
      hint = 'Give the child no lock key, or another.';
  end if;
end
$$;
