-- The parts of mdm.heartbeat. They decide what is due, and leave the work to the functions that runners call.
--
-- Rejected: timeouts in extend_jobs, finish_job or recovery. SQL counts from the claim, but a runner prefetches jobs
-- and counts from their start. Extending every lease of a worker would keep a job alive whose claim it never received.

-- Raises MJ005 for invalid arguments of a heartbeat.
create or replace function mdm._check_heartbeat(
  p_worker_id text,
  p_kinds text[],
  p_job_ids bigint[],
  p_lease_nos bigint[],
  p_options jsonb)
returns void
language plpgsql
as $$
declare
  c_types constant jsonb := '{"tenant_ids": "array", "free": "number", "notify": "boolean"}'::jsonb;
  v_wrong text;
begin
  if p_worker_id is null or p_kinds is null then
    raise exception using errcode = 'MJ005', message = 'p_worker_id or p_kinds is NULL',
      hint = 'Pass the ID and the kinds that the worker claims with. An empty list signs it off.';
  end if;
  if cardinality(p_job_ids) <> cardinality(p_lease_nos) or array_position(p_job_ids || p_lease_nos, null) > 0 then
    raise exception using errcode = 'MJ005', message = 'p_job_ids and p_lease_nos differ in length, or contain NULL',
      hint = 'Pass one lease number for each job id.';
  end if;
  if jsonb_typeof(p_options) <> 'object' then
    v_wrong := p_options::text;
  elsif p_options is not null then
    select min(o.key)
    into v_wrong
    from jsonb_each(p_options) o
    where not c_types ? o.key
      or jsonb_typeof(o.value) not in ('null', c_types ->> o.key);
  end if;
  if v_wrong is not null then
    raise exception using errcode = 'MJ005',
      message = format('invalid option of the heartbeat: %s', left(v_wrong, 100)),
      hint = mdm._json_hint(p_options,
        'Pass an object with any of tenant_ids (an array), free (a number) and notify (a boolean).');
  end if;
end
$$;

-- Announces a worker if its registration has changed or is 20 seconds old.
-- Most calls write nothing, because every enqueue reads the registry and would have to pass its dead rows.
create or replace function mdm._keep_registered(p_worker_id text, p_kinds text[], p_options jsonb)
returns void
language plpgsql
as $$
declare
  c_renewal constant interval := interval '20 seconds';
  c_now constant timestamptz := clock_timestamp();
  v_given record;
begin
  select o.tenant_ids, o.free, coalesce(o.notify, false) as notify
  into v_given
  from jsonb_to_record(coalesce(p_options, '{}')) o (tenant_ids uuid[], free int, notify boolean);
  if not exists (
    select
    from mdm._live_runners() r
    where r.runner_id = p_worker_id
      and r.seen_at between c_now - c_renewal and c_now
      and (r.kinds, r.hungry, r.free) is not distinct from (p_kinds, v_given.notify, v_given.free)
      -- A bound login is registered with its own tenants.
      and (r.tenant_ids is not distinct from v_given.tenant_ids or mdm.bound_tenants() is not null))
  then
    perform mdm.announce_runner(p_worker_id, p_kinds, v_given.tenant_ids, v_given.notify, v_given.free);
  end if;
exception
  when invalid_text_representation or numeric_value_out_of_range then
    raise exception using errcode = 'MJ005', message = format('invalid option of the heartbeat: %s', sqlerrm),
      hint = 'tenant_ids takes UUIDs, and free an integer.';
end
$$;

-- Ends the holds of a worker, except those of these leases and of its latest claims.
-- A handler has stopped when its lease is no longer named. But a job can be cancelled before the answer to its claim
-- has arrived, so the hold of a recent claim stays.
create or replace function mdm._end_stopped_holds(p_worker_id text, p_lease_nos bigint[])
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  c_answer_time constant interval := interval '3 seconds';
begin
  perform mdm.sync_holds(p_worker_id, array(
    select h.lease_no
    from mdm.aa_job_hold h
    where h.runner_id = p_worker_id
      and h.lease_no <> all (p_lease_nos)
      and (
        select j.lease_no = h.lease_no and j.claimed_at > statement_timestamp() - c_answer_time
        from mdm.aa_job j
        where j.id = h.job_id) is not true));
end
$$;

-- Fails an attempt whose handler is still running, and keeps its lock key and limits in a hold.
-- A locked job is left to the next heartbeat.
create or replace function mdm._time_out(p_worker_id text, p_job_id bigint, p_lease_no bigint, p_error text)
returns void
language plpgsql
set lock_timeout = '200ms'
set enable_seqscan = off
set jit = off
as $$
begin
  perform
  from mdm.aa_job j
  where j.id = p_job_id
    and j.lease_no = p_lease_no
    and j.status::text = 'running'
  for no key update skip locked;
  if found then
    perform mdm._add_holds(p_worker_id, array[p_job_id]);
    perform mdm.fail_job(p_job_id, p_lease_no, p_error);
  end if;
exception
  when others then
    raise warning 'job % cannot be timed out: %', p_job_id, sqlerrm using errcode = sqlstate;
end
$$;

-- Extends the leases that need it, and times out late attempts. Returns the reason for each that must stop.
create or replace function mdm._keep_leases(p_worker_id text, p_job_ids bigint[], p_lease_nos bigint[])
returns jsonb
language plpgsql
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_longest_pause constant interval := interval '30 seconds';
  v_job record;
  v_stop_lease_nos text[] := array[]::text[];
  v_stop_reasons text[] := array[]::text[];
  v_due_ids bigint[] := array[]::bigint[];
  v_due_lease_nos bigint[] := array[]::bigint[];
begin
  for v_job in
    select g.id, g.lease_no, j.is_running, j.is_late, j.is_due,
      format('HandlerTimeout: ran longer than %s s', date_part('epoch', j.handler_timeout)) as error
    from unnest(p_job_ids, p_lease_nos) g (id, lease_no)
    left join lateral (
      select o.lease_no = g.lease_no and o.status::text = 'running' as is_running, k.handler_timeout,
        o.claimed_at + k.handler_timeout < clock_timestamp() as is_late,
        coalesce(o.heartbeat_at, o.claimed_at) + least(k.stale_ttl / 4, c_longest_pause) < clock_timestamp() as is_due
      from mdm.aa_job o
      join mdm.aa_job_kind k on k.job_kind = o.job_kind
      where o.id = g.id
      limit 1) j on true
    order by g.id
  loop
    if v_job.is_running is not true then
      v_stop_lease_nos := array_append(v_stop_lease_nos, v_job.lease_no::text);
      v_stop_reasons := array_append(v_stop_reasons, mdm.lease_state(v_job.id, v_job.lease_no));
    elsif v_job.is_late then
      perform mdm._time_out(p_worker_id, v_job.id, v_job.lease_no, v_job.error);
      -- A handler that stopped early under a valid lease could save half its work as complete.
      if mdm.lease_state(v_job.id, v_job.lease_no) <> 'running' then
        v_stop_lease_nos := array_append(v_stop_lease_nos, v_job.lease_no::text);
        v_stop_reasons := array_append(v_stop_reasons, v_job.error);
      end if;
    elsif v_job.is_due then
      v_due_ids := v_due_ids || v_job.id;
      v_due_lease_nos := v_due_lease_nos || v_job.lease_no;
    end if;
  end loop;
  if v_due_ids <> '{}' then
    perform mdm.extend_jobs(v_due_ids, v_due_lease_nos);
  end if;
  -- Built once: adding to a jsonb copies it, which would take quadratic time after a mass cancellation.
  return jsonb_object(v_stop_lease_nos, v_stop_reasons);
end
$$;

-- Returns whether this session should run a task now, and if so restarts its timer.
-- Workers share their timers through aa_job_upkeep. A bound login records nothing there, and neither does a task that
-- fails, so each session also has a timer in mdm.heartbeat_<task> (seconds since 1970). 0 means that more is left.
create or replace function mdm._restart_timer_if_due(p_task text, p_every interval)
returns boolean
language plpgsql
as $$
declare
  c_timer constant text := 'mdm.heartbeat_' || p_task;
  c_now constant timestamptz := clock_timestamp();
  c_last_at constant timestamptz := to_timestamp(nullif(current_setting(c_timer, true), '')::float8);
begin
  if c_last_at is distinct from to_timestamp(0) and (c_last_at between c_now - p_every and c_now or exists (
    select from mdm.aa_job_upkeep u where u.part = p_task and u.last_at between c_now - p_every and c_now))
  then
    return false;
  end if;
  perform set_config(c_timer, date_part('epoch', c_now)::text, false);
  return true;
end
$$;

-- Fires schedules and resolves waits, and every five seconds recovers and expires jobs. Returns how many jobs may have
-- become due.
create or replace function mdm._run_timers()
returns int
language plpgsql
as $$
declare
  c_limit constant int := 500;
  c_is_due constant boolean := mdm._restart_timer_if_due('recover', interval '5 seconds');
  v_due int;
  v_recovered int := 0;
  v_has_more boolean;
begin
  if c_is_due then
    select count(*) into v_recovered from mdm.recover_stale_jobs(c_limit);
    select e.has_more into v_has_more from mdm.expire_jobs(c_limit) e;
    if v_has_more or v_recovered = c_limit then
      perform set_config('mdm.heartbeat_recover', '0', false);
    end if;
  end if;
  select s.jobs + w.jobs into v_due from mdm.run_schedules() s, mdm.resolve_waits() w;
  return v_due + v_recovered;
end
$$;

-- Runs a round of maintenance once a minute, or while more is left. Returns whether it did.
-- However long the cleanup takes, the caller keeps its leases: recovery skips jobs with a key-share lock, and they are
-- extended before that lock ends.
create or replace function mdm._clean_up_if_due(p_job_ids bigint[], p_lease_nos bigint[])
returns boolean
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  c_is_due constant boolean := mdm._restart_timer_if_due('purge', interval '1 minute');
  v_has_more boolean;
begin
  if not c_is_due then
    return false;
  end if;
  perform from mdm.aa_job j where j.id = any (p_job_ids) for key share skip locked;
  v_has_more := mdm.cleanup_step();
  if v_has_more then
    perform set_config('mdm.heartbeat_purge', '0', false);
  end if;
  perform mdm.extend_jobs(p_job_ids, p_lease_nos);
  return true;
end
$$;
