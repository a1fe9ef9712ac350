-- Helpers of explain_job.

-- Runners are recorded in an unlogged table, so a standby cannot tell and returns no row.
create or replace function mdm._explain_runners(p_job mdm.aa_job)
returns table (reason text, detail text)
language plpgsql
stable
parallel safe
as $$
begin
  return query
    select case when s.serving = 0 then 'no live runner' else 'workers busy' end,
      case
        when s.live = 0 then format('no live runner serves kind %s', p_job.job_kind)
        when s.serving = 0 then format('no runner for kind %s serves %s', p_job.job_kind,
          coalesce('tenant ' || p_job.tenant_id::text, 'jobs without a tenant'))
        else format('all workers for kind %s have been busy since %s; add runners or raise --concurrency',
          p_job.job_kind, date_trunc('second', s.busy_since))
      end
    from (
      select count(*) as live, count(*) filter (where r.serves) as serving,
        count(r.busy_since) filter (where r.serves) as busy,
        max(r.busy_since) filter (where r.serves) as busy_since
      from (
        select a.busy_since, a.tenant_ids is null or coalesce(p_job.tenant_id = any (a.tenant_ids), false) as serves
        from mdm._live_runners() a
        where p_job.job_kind = any (a.kinds)) r) s
    where not pg_is_in_recovery()
      and (s.serving = 0 or (s.busy = s.serving and p_job.available_at <= clock_timestamp()));
end
$$;

comment on function mdm._explain_runners(mdm.aa_job) is
  'Explains why no runner can claim a pending job: none serves its kind or tenant, or all workers are busy. Returns no '
  'row if one can. Private.';

-- The count is capped so that its cost does not grow with the backlog.
create or replace function mdm._jobs_ahead(p_job mdm.aa_job, p_now timestamptz)
returns int
language plpgsql
as $$
begin
  return (
    select count(*)::int
    from (
      select j.priority, j.available_at, j.id
      from mdm._unparked_jobs(p_job.job_kind, mdm._times_until(p_now)) j
      limit 1000) a
    where (a.priority, a.available_at, a.id) < (p_job.priority, p_job.available_at, p_job.id));
end
$$;

comment on function mdm._jobs_ahead(mdm.aa_job, timestamptz) is
  'Counts the due jobs of the same kind that are ahead of a job, up to 1,000. Private.';
