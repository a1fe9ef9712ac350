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
  v_is_blocked boolean;
begin
  select j.* into v_job from mdm.aa_job j where j.id = p_job_id;
  if not found then
    perform mdm._raise('MJ002', format('no job %s', coalesce(p_job_id::text, 'NULL')),
      'It never existed, was discarded, or was purged after its retention period.',
      'Look for it in the audit log, mdm.v_job_audit, by object_id.');
  end if;
  select k.* into v_kind from mdm.aa_job_kind k where k.job_kind = v_job.job_kind;

  if v_job.status <> 'pending' then
    return query
      select s.reason, s.detail, s.until
      from (values
        ('running'::mdm.job_status, 'running',
          format('running on %s since %s%s%s', v_job.claimed_by, date_trunc('second', v_job.claimed_at),
            (select ', but that runner has vanished' from mdm._vanished_runners() r
            where r.runner_id = v_job.claimed_by),
            (select ', progress ' || s.value::text
            from mdm.aa_job_step s
            where s.job_id = p_job_id and s.name = 'progress')),
          coalesce(v_job.heartbeat_at, v_job.claimed_at) + v_kind.stale_ttl),
        ('done', 'finished',
          coalesce(v_job.last_error, format('done at %s', date_trunc('second', v_job.completed_at))), null),
        ('failed', 'stopped',
          coalesce(v_job.last_error, format('stopped at %s', date_trunc('second', v_job.completed_at))), null),
        ('dlq', 'dead',
          format('failed permanently after %s of %s attempts: %s', v_job.attempts, v_job.max_attempts,
            v_job.last_error), null)
      ) s (status, reason, detail, until)
      where s.status = v_job.status;
  end if;
  return query select e.reason, e.detail, null::timestamptz from mdm._explain_strict_order(v_job) e;
  v_is_blocked := found;
  if v_job.status <> 'pending' then
    return;
  end if;

  return query
    select e.reason, e.detail, null::timestamptz
    from mdm._explain_limits(v_job) e
    where not (v_is_blocked and e.reason = 'behind others');
  if mdm._has_rate(v_kind) then
    return query select e.reason, e.detail, null::timestamptz from mdm._explain_rates(v_job, v_kind) e;
  end if;
  return query
    select 'waits for its batch'::text,
      case when o.jobs > 0
        then format('%s of %s jobs are unfinished, including job %s', o.jobs, cardinality(b.member_ids), o.last_id)
        else 'the batch is complete; a runner or mdm.close_batches() will make this job due' end, null::timestamptz
    from mdm.aa_job_batch b
    cross join lateral (
      select count(*) as jobs, max(m.id) as last_id
      from mdm.aa_job m
      where m.id = any (b.member_ids) and m.status in ('pending', 'running')) o
    where b.job_id = p_job_id;
  if not found and v_job.available_at > v_now and v_job.due_at is null then
    return query select 'not due'::text,
      case
        when v_job.attempts > 0 then format('waiting to retry after attempt %s of %s: %s',
          v_job.attempts, v_job.max_attempts, v_job.last_error)
        when v_job.releases > 0 then format('released %s: %s',
          case v_job.releases when 1 then 'once' else v_job.releases || ' times' end,
          coalesce(v_job.last_error, 'rate limit or shutdown'))
        else 'scheduled for later'
      end,
      v_job.available_at;
  end if;
  if v_kind.paused_until > v_now then
    return query select 'kind paused'::text,
      case when mdm.is_bound_login() then 'paused by an operator'
        else coalesce(v_kind.paused_reason, 'no reason given') end,
      nullif(v_kind.paused_until, 'infinity');
  end if;
  return query select e.reason, e.detail, null::timestamptz from mdm._explain_runners(v_job) e;
  if v_job.available_at <= v_now and not v_is_blocked then
    return query select case b.jobs when 0 then 'next in line' else 'behind others' end,
      case
        when b.jobs = 0 then 'no job of this kind is ahead of it'
        when b.jobs = 1 then '1 job of this kind is ahead of it'
        else format('%s%s jobs of this kind are ahead of it', b.jobs,
          case when b.jobs = 1000 then ' or more' else '' end)
      end,
      null::timestamptz
    from (select mdm._jobs_ahead(v_job, v_now) as jobs) b;
  end if;
end
$$;

comment on function mdm.explain_job(bigint) is
  'Returns every reason why a job is not running. For a pending job, reason is "waits for its batch", "not due", "lock '
  'key taken", "limit reached", "rate limited", "kind paused", "no live runner", "workers busy", "behind others" or '
  '"next in line". For other jobs it is "running", "finished", "stopped" or "dead". detail explains the reason, and '
  'until is the time at which it ends, if known. Under strict_order, "lock key blocked" names the job that must '
  'finish first; a dead job that blocks its key has that reason too. Raises MJ002 if the job does not exist.';
