-- Decides which jobs recovery may take before their stale_ttl is over, because their runner is "gone": it has stopped
-- announcing itself, and its database sessions have ended. report_sessions records those sessions. A worker that does
-- not call it never counts as gone.

-- Returns how long a runner and its job must be silent before the job is recovered early.
create or replace function mdm._gone_after()
returns interval
language sql
immutable
parallel safe
as $$
  select interval '1 minute';
$$;

-- Returns the longest time that may pass between two announcements of a runner for it to count as connected without a
-- break.
create or replace function mdm._longest_report_gap()
returns interval
language sql
immutable
parallel safe
as $$
  select interval '15 seconds';
$$;

-- Returns the runners whose sessions have all ended, and from when each counts as gone if it has a witness. For a
-- runner that was stopping, stopped_at is when it would have released its jobs.
-- A runner is gone if it is silent and its sessions have ended. A frozen runner is silent too, but keeps its sessions.
-- A live runner can also lose its sessions, so further conditions rule out these cases:
--
--   - The server has restarted, failed over or crashed. A restart or failover changes the server's start time, which
--     must match the recorded one. A crash empties the unlogged table aa_job_runner, where the runner must have a row.
--   - An outage keeps all runners from reporting. So there must be a "witness": another runner that is connected now,
--     and has been for so long that the silent runner could have reconnected too.
--   - Runners reconnect after an outage at very different times. So if any runner has had to reconnect during the
--     silence, the witness must have been connected since before the silence began. If none has, the witness may have
--     connected later, as does a runner that replaces the only one.
--
-- A runner that was stopping when the server restarted is gone once its grace period is over. It needs no witness,
-- because it will not reconnect.
--
-- This function also returns the runners that will be gone if they stay silent, so that explain_job can foresee it.
create or replace function mdm._disconnected_runners()
returns table (runner_id text, gone_at timestamptz, stopped_at timestamptz, needs_witness boolean)
language plpgsql
as $$
declare
  c_time_to_reconnect constant interval := interval '45 seconds';
  c_time_to_exit constant interval := interval '15 seconds';  -- after the grace period, handlers may still clean up
  c_now constant timestamptz := clock_timestamp();
  v_pids int[];
begin
  if pg_is_in_recovery() then
    return;  -- a standby does not know the sessions of its primary
  end if;
  perform pg_stat_clear_snapshot();
  v_pids := array(select a.pid from pg_catalog.pg_stat_get_activity(null) a);
  return query
    with disconnected as materialized (
      select k.runner_id, k.grace_ends_at, k.connected_since,
        (select r.seen_at from mdm.aa_job_runner r where r.runner_id = k.runner_id) as seen_at
      from mdm.aa_job_known_runner k
      where k.server_started_at = pg_postmaster_start_time()
        and not k.backend_pids && v_pids),
    fleet as materialized (
      select max(k.reconnected_at) as reconnected_at,
        min(k.connected_since) filter (
          where r.seen_at > c_now - mdm._longest_report_gap()
            and r.seen_at > k.connected_since + c_time_to_reconnect) as witnessed_since
      from mdm._live_runners() r
      join mdm.aa_job_known_runner k on k.runner_id = r.runner_id
      where k.server_started_at = pg_postmaster_start_time()
        and k.backend_pids[1] = any (v_pids))
    -- A runner that has connected since its last announcement may be back, and about to announce itself.
    select d.runner_id, greatest(d.seen_at, d.connected_since) + mdm._gone_after(), d.grace_ends_at + c_time_to_exit,
      f.witnessed_since is null
    from disconnected d
    cross join fleet f
    where d.seen_at is not null
      and d.connected_since is not null
      and case when f.reconnected_at > d.seen_at then f.witnessed_since < d.seen_at else true end
    union all
    select k.runner_id, k.grace_ends_at + c_time_to_exit, k.grace_ends_at + c_time_to_exit, false
    from mdm.aa_job_known_runner k
    where k.server_started_at <> pg_postmaster_start_time()
      and k.backend_pids is not null
      and k.grace_ends_at is not null;
exception
  when insufficient_privilege then
    return;  -- a hosted server may hide the sessions, which must not prevent the recovery after stale_ttl
end
$$;

-- Returns the silent runners whose sessions have all ended, and whether each was stopping and would have released its
-- jobs by now.
create or replace function mdm._gone_runners()
returns table (runner_id text, has_stopped boolean)
language sql
as $$
  select d.runner_id, (d.stopped_at < clock_timestamp()) is true
  from mdm._disconnected_runners() d
  where d.gone_at < clock_timestamp()
    and not d.needs_witness;
$$;

-- Returns whether a job whose runner is gone may be recovered before its stale_ttl is over. A kind opts out with a
-- stale_ttl above the default, unless it is idempotent.
-- A runner that is only cut off from the database looks the same as a dead one, but its handlers keep running. So two
-- sorts of job wait for their stale_ttl: those that must not overlap with another (they have a lock key, or a
-- concurrency limit of one), and those that must not run again (they are on their last attempt, or are Celery tasks).
-- The exception is p_has_stopped: the runner was stopping and its grace period is over, so its handlers have ended
-- whether it is dead or cut off.
--
-- But a runner that freezes while it is stopping outlives its grace period, and only its open sessions show that. A
-- restart of the server ends those sessions. So after a restart, a job that must not overlap waits in spite of
-- p_has_stopped.
--
-- An idempotent kind declares that an overlap does no harm, so only its jobs that must not run again wait.
create or replace function mdm._may_recover_early(p_job mdm.aa_job, p_kind mdm.aa_job_kind, p_has_stopped boolean)
returns boolean
language plpgsql
stable
parallel safe
as $$
declare
  c_default_ttl constant interval := interval '15 minutes';
  c_may_run_again constant boolean :=
    p_job.attempts < p_job.max_attempts and mdm._is_celery_task(p_kind.redact, p_job.payload) is not true;
begin
  if p_kind.idempotent and c_may_run_again then
    return true;
  end if;
  if p_kind.stale_ttl > c_default_ttl then
    return false;
  end if;
  if p_job.lock_key is not null or exists (select from mdm._limits_of(p_job) l where l.max_running <= 1) then
    return p_has_stopped and exists (
      select
      from mdm.aa_job_known_runner k
      where k.runner_id = p_job.claimed_by
        and k.server_started_at = pg_postmaster_start_time());
  end if;
  return p_has_stopped or c_may_run_again;
end
$$;

-- Recovers locked jobs as _recover_locked does, but releases the jobs of p_stopped_runners without using an attempt, as
-- those runners would have done themselves. Returns the outcome of each job.
create or replace function mdm._recover_or_release(p_job_ids bigint[], p_together bigint[], p_stopped_runners text[])
returns table (job_id bigint, outcome text)
language plpgsql
as $$
declare
  v_released bigint[];
  v_crashed bigint[];
begin
  select array_agg(j.id order by j.id) filter (where j.claimed_by = any (p_stopped_runners)),
    coalesce(array_agg(j.id order by j.id) filter (where j.claimed_by <> all (p_stopped_runners)), '{}')
  into v_released, v_crashed
  from mdm.aa_job j
  where j.id = any (p_job_ids);
  if v_released is not null then
    perform mdm._release_locked(v_released, array_fill(null::interval, array[cardinality(v_released)]),
      'its runner vanished while it was stopping', false);
  end if;
  return query select r.o_job_id, r.o_outcome from mdm._recover_locked(v_crashed, p_together) r;
  return query select j.id, j.status::text from mdm.aa_job j where j.id = any (v_released);
end
$$;
