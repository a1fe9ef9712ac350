-- Records a runner's database sessions, from which _gone_runners later decides whether the runner has died. The table
-- aa_job_known_runner is logged, so the row is written only when something has changed.
--
-- In two cases, a missing session would prove nothing: a pooler gives its clients invented process IDs, and
-- idle_session_timeout ends the sessions of a live runner. Then no sessions are recorded, and the runner's jobs are
-- recovered only after their stale_ttl.
create or replace function mdm.report_sessions(p_runner_id text, p_backend_pids int[], p_options jsonb default null)
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  v_bound uuid[];
  v_old mdm.aa_job_known_runner;
  v_new record;
begin
  perform mdm.require_isolation();
  if p_runner_id is null or p_backend_pids is null then
    raise exception using errcode = 'MJ005', message = 'p_runner_id or p_backend_pids is NULL',
      hint = 'Pass the runner ID, and the process IDs of its sessions.';
  end if;
  if (case jsonb_typeof(p_options)
    when 'object' then p_options - 'grace_seconds' <> '{}' or jsonb_typeof(p_options -> 'grace_seconds') <> 'number'
    else p_options is not null
  end) then
    raise exception using errcode = 'MJ005', message = format('invalid options: %s', left(p_options::text, 100)),
      hint = mdm._json_hint(p_options, 'Pass NULL, or an object with grace_seconds (a number).');
  end if;

  v_bound := mdm.bound_tenants();
  select k.*
  into v_old
  from mdm.aa_job_known_runner k
  where k.runner_id = p_runner_id
    and (v_bound is null or k.tenant_ids <@ v_bound);
  if not found then
    return '{"registered": false}'::jsonb;
  end if;

  v_new := v_old;
  v_new.server_started_at := pg_postmaster_start_time();
  v_new.backend_pids := case
    when p_backend_pids[1] = pg_backend_pid() and current_setting('idle_session_timeout') = '0' then p_backend_pids
  end;
  if v_old.backend_pids[1] <> pg_backend_pid() or v_old.server_started_at <> v_new.server_started_at then
    v_new.reconnected_at := c_now;
    v_new.connected_since := c_now;
  elsif v_old.connected_since is null or not exists (
    -- Written to avoid the primary key, which leads through all old versions of the row, as in announce_runner.
    select
    from mdm.aa_job_runner r
    where r.expires_at > c_now
      and hashtext(r.runner_id) = hashtext(p_runner_id)
      and (r.runner_id = p_runner_id) is true
      and r.seen_at > c_now - mdm._longest_report_gap())
  then
    v_new.connected_since := c_now;
  end if;
  -- The number of seconds is bounded, so that the timestamp cannot go out of range.
  v_new.grace_ends_at := case
    when p_options ? 'grace_seconds'
      then c_now + make_interval(secs => least(greatest((p_options -> 'grace_seconds')::numeric, 0), 1e9))
  end;

  update mdm.aa_job_known_runner k
  set backend_pids = v_new.backend_pids,
    server_started_at = v_new.server_started_at,
    connected_since = v_new.connected_since,
    reconnected_at = v_new.reconnected_at,
    grace_ends_at = v_new.grace_ends_at
  where k.runner_id = p_runner_id
    and v_new is distinct from v_old;
  return '{"registered": true}'::jsonb;
end
$$;

comment on function mdm.report_sessions(text, int[], jsonb) is
  'Optional for workers. Records the sessions that a runner keeps open, so that its jobs can be recovered early once '
  'it is silent and all those sessions have ended. p_backend_pids has the process IDs that the driver got when it '
  'connected, starting with that of the calling session. Call it when they change, and before announce_runner after a '
  'pause. p_options may have "grace_seconds": the runner is stopping, and will release its jobs and exit after that '
  'time. Returns {"registered": true}, or {"registered": false} if announce_runner must come first. Errors: MJ005 '
  'invalid argument.';
