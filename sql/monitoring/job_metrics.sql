-- All gauges in one query, which a runner caches. They describe the whole queue, so every runner exports the same
-- values.
create or replace function mdm.job_metrics()
returns table (metric text, tenant_id uuid, job_kind text, value double precision)
language sql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
-- Starting a parallel worker takes longer than the scan.
set max_parallel_workers_per_gather = 0
as $$
  select 'mdm_jobs_pending', j.tenant_id, j.job_kind, count(*)::double precision
  from mdm.aa_job j
  where j.status = 'pending'
  group by j.tenant_id, j.job_kind
  union all
  select 'mdm_jobs_running', j.tenant_id, j.job_kind, count(*)::double precision
  from mdm.aa_job j
  where j.status = 'running'
  group by j.tenant_id, j.job_kind
  union all
  select 'mdm_jobs_dlq', j.tenant_id, j.job_kind, count(*)::double precision
  from mdm.aa_job j
  where j.status in ('dlq', 'failed')
    and j.status = 'dlq'
  group by j.tenant_id, j.job_kind
  union all
  select 'mdm_jobs_oldest_due_seconds', null, k.job_kind,
    greatest(0, extract(epoch from clock_timestamp() - mdm.oldest_due(k.job_kind)))::double precision
  from mdm.aa_job_kind k
  union all
  select 'mdm_jobs_live_runners', null, r.job_kind, r.live::double precision
  from (
    select k.job_kind, mdm.count_runners(k.job_kind) as live
    from mdm.aa_job_kind k
    offset 0) r
  where r.live is not null
  union all
  select format('mdm_jobs_%s_age_seconds', u.part), null, null,
    extract(epoch from clock_timestamp() - u.last_at)::double precision
  from mdm.aa_job_upkeep u
  union all
  select 'mdm_jobs_warning_' || w.name, w.tenant_id, w.job_kind, sum(w.amount)::double precision
  from mdm.job_warnings() w
  group by w.name, w.tenant_id, w.job_kind
  union all
  select 'mdm_jobs_violations', null, null, coalesce(sum(v.violations), 0)::double precision
  from mdm.aa_job_violation v
  where v.found_at > clock_timestamp() - interval '24 hours';
$$;

comment on function mdm.job_metrics() is
  'Returns gauges for metrics exporters. Per tenant and kind, omitting zeros: mdm_jobs_pending, mdm_jobs_running and '
  'mdm_jobs_dlq. Per kind: mdm_jobs_oldest_due_seconds (0 if nothing is due) and mdm_jobs_live_runners (omitted on a '
  'standby). Per maintenance task that has run: its age, such as mdm_jobs_recover_age_seconds. mdm_jobs_violations '
  'counts the invariant violations found in the last 24 hours. Every exporter reports the same values, so aggregate '
  'them with max.';
