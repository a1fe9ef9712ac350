-- Ends the backoff of many jobs, for example after an outage. Jobs that have not failed keep their time, so that a
-- broad filter cannot start next week's reminders. It is a dry run by default.
create or replace function mdm.retry_jobs(
  p_filter jsonb,
  p_limit int default 1000,
  p_dry_run boolean default true,
  p_reason text default null,
  p_actor_principal_id uuid default null)
returns table (job_id bigint, outcome text)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  v_now timestamptz := clock_timestamp();
  v_filter jsonb := mdm._parse_bulk_filter(p_filter,
    array['job_kind', 'status', 'tenant', 'tenant_id', 'last_error', 'similar_error', 'task']);
  v_kinds text[] := array(select distinct coalesce(v_filter ->> 'job_kind', k.job_kind) from mdm.aa_job_kind k);
  v_job_ids bigint[] := mdm._job_ids_of(v_filter);
begin
  perform mdm.require_isolation();
  perform mdm._check_limit(p_limit);
  if v_filter ->> 'status' <> 'pending' then
    raise exception using errcode = 'MJ005',
      message = format('jobs with status %s are not waiting for a retry', v_filter ->> 'status'),
      hint = 'Omit the status. For dead jobs, use mdm.replay_jobs.';
  end if;

  for job_id in
    select j.id
    from mdm.aa_job j
    where j.status = 'pending'
      and j.job_kind = any (v_kinds)
      and j.available_at > v_now
      and not mdm._may_be_waiting(j.available_at)  -- also leaves out parked jobs
      and j.attempts > 0
      and (v_job_ids is null or j.id in (select unnest(v_job_ids)))
      and mdm._matches_filter(j, v_filter)
    order by j.available_at, j.id
    limit coalesce(p_limit, 1000)
    for update skip locked
  loop
    outcome := 'would_retry';
    if not coalesce(p_dry_run, true) then
      outcome := 'due';
      perform mdm.run_job_now(job_id, p_reason, p_actor_principal_id);
    end if;
    return next;
  end loop;
end
$$;

comment on function mdm.retry_jobs(jsonb, int, boolean, text, uuid) is
  'Applies run_job_now to up to p_limit (1 to 10,000) jobs that match p_filter and are waiting for a retry. Delayed '
  'jobs that have not failed are left alone, and locked ones are skipped. The filter is that of stop_jobs. This is a '
  'dry run unless p_dry_run is false. Outcomes: due, would_retry. Errors: MJ005 invalid filter; MJ006 empty filter '
  'without {"all": true}.';
