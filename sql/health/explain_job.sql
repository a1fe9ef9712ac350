-- Tells an operator why a job is not running. Several reasons can apply at once.
create or replace function mdm.explain_job(p_job_id bigint)
returns table (reason text, detail text, until timestamptz)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set jit = off
as $$
declare
  v_now timestamptz := clock_timestamp();
  v_job mdm.aa_job;
  v_kind mdm.aa_job_kind;
  v_is_blocked boolean := false;
  v_is_behind boolean := false;
  v_position text;
begin
  perform mdm.require_isolation();
  select j.* into v_job from mdm.aa_job j where j.id = p_job_id;
  if not found then
    raise exception using errcode = 'MJ002', message = format('no job %s', coalesce(p_job_id::text, 'NULL')),
      detail = 'It never existed, was discarded, or was purged after its retention period.',
      hint = 'Look for it in the audit log, mdm.v_job_audit, by object_id.';
  end if;
  select k.* into v_kind from mdm.aa_job_kind k where k.job_kind = v_job.job_kind;

  if v_job.status <> 'pending' then
    return query
      select s.reason, s.detail, s.until
      from (values
        ('running'::mdm.job_status, 'running',
          format('running%s on %s since %s%s%s', case when v_job.run_alone then ' in isolation' end,
            v_job.claimed_by, date_trunc('second', v_job.claimed_at),
            case when v_job.status = 'running' then ', but ' || mdm._describe_runner_trouble(v_job) end,
            (select ', progress ' || mdm._redact_progress(p_job_id, s.value)::text
            from mdm.aa_job_step s
            where s.job_id = p_job_id and s.name = 'progress')),
          (select least(t.stale_at, case when not t.needs_witness then t.early_at end)
          from mdm._recovery_times(array[p_job_id]) t
          where v_job.status = 'running')),
        ('done', 'finished',
          coalesce(v_job.last_error, format('done at %s%s', date_trunc('second', v_job.completed_at),
            ', and continued as #' || nullif(mdm._latest_job(p_job_id), p_job_id)::text))
            || case when mdm.is_result_pending(p_job_id) then '; its handler has yet to return' else '' end
            || coalesce('; its result was not stored: ' || mdm.get_result_error(p_job_id), '')
            || coalesce((
              select '; error after it had finished: ' || (a.value ->> 'error')
              from mdm.aa_job_step a
              where v_job.status = 'done' and a.job_id = p_job_id and a.name = 'jobrunner.late_error'), ''), null),
        ('failed', 'stopped',
          coalesce(v_job.last_error, format('stopped at %s', date_trunc('second', v_job.completed_at))), null),
        ('dlq', 'dead',
          case
            when mdm._needs_repair(p_job_id) then format('stopped for a repair: %s', v_job.last_error)
            else format('failed permanently after %s of %s attempts: %s', v_job.attempts, v_job.max_attempts,
              v_job.last_error)
          end, null)
      ) s (status, reason, detail, until)
      where s.status = v_job.status;
  end if;
  for reason, detail, until in
    select o.reason, mdm._with_shown_lock_key(v_job, o.detail), o.until from mdm._obstacles(v_job) o
  loop
    v_is_blocked := v_is_blocked or reason in ('lock key blocked', 'waits for an older job');
    v_is_behind := v_is_behind or reason = 'behind others';
    return next;
  end loop;
  if v_job.status = 'pending' and v_job.available_at <= v_now and not v_is_blocked then
    v_position := mdm._describe_position(v_job, v_kind, v_now);
    if v_position is not null then
      return query select 'behind others', v_position, null::timestamptz;
    elsif not v_is_behind then
      return query select 'next in line', 'no job of this kind is ahead of it', null::timestamptz;
    end if;
  end if;
  return query select n.reason, n.detail, null::timestamptz from mdm._notes_on_replay(v_job, '{}') n;
  return query
    select 'work undone', u.detail, null::timestamptz
    from mdm._undone_ancestors(array[p_job_id]) u
    where mdm._is_replayable(v_job);
  return query
    select case when e.expires_at <= v_now then 'expired' else 'expires' end,
      case
        when e.expires_at <= v_now then 'it did not start in time, and is about to be cancelled'
        else format('it is cancelled unless it starts within %s', mdm._spoken(e.expires_at - v_now))
      end,
      null::timestamptz
    from mdm._expiries(array[p_job_id]) e
    where not mdm._may_be_waiting(e.expires_at);
end
$$;

comment on function mdm.explain_job(bigint) is
  'Returns every reason why a job is not running. For a pending job, reason is "waits for jobs", "waits for a '
  'signal", "sleeping", "waits for its batch", "wait ended", '
  '"not due", "lock key taken", "limit reached", "rate limited", "cooling '
  'down", "kind paused", "no live runner", "no connections", "workers busy", "row locked", "table locked", "read '
  'only", "copied database", "isolation", "waits for an older job", "behind others" or "next in line". '
  'For other jobs it is "running", "finished", "stopped" or '
  '"dead". detail explains the reason, and until is the time at which it ends or times out, if known. Under '
  'strict_order, "lock key blocked" names the job that must finish first; a dead job that blocks its key has that '
  'reason too, and so has a run that waits for another run of a schedule without overlap. The warnings of '
  'explain_replay follow, or "superseded" if a replay would be refused. A job with an expiry also has a last row, '
  '"expires" or "expired". Raises MJ002 if the job does not exist.';
