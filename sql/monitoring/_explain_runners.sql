-- Why no runner takes a job, in words; no row = one could. A standby knows of no runners.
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
      select count(*) as live, count(*) filter (where r.serves) as serving, count(r.busy_since) filter (where r.serves) as busy,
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
  'Explains why no runner can claim a pending job: none serves its kind or tenant, or all workers are busy. Returns no row if one can. Private.';
