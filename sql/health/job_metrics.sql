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
  select mdm.require_isolation();
  -- As in resolve_waits, so that under an old snapshot the next reading skips the events that have been taken.
  select set_config('mdm.wait_scan', mdm._find_first_event(
    nullif(current_setting('mdm.wait_scan', true), '')::jsonb, mdm.bound_tenants(), clock_timestamp())::text, false);

  with pending as materialized (
    select j.tenant_id, k.job_kind, count(*) as jobs,
      count(*) filter (where j.available_at <= statement_timestamp()) as claimable,
      count(*) filter (where j.available_at = mdm._parked()) as parked
    from mdm.aa_job_kind k
    cross join lateral (
      select u.tenant_id, u.available_at from mdm._unparked_jobs(k.job_kind, mdm._times_since('-infinity')) u
      union all
      select p.tenant_id, p.available_at from mdm._parked_jobs(k.job_kind) p) j
    group by j.tenant_id, k.job_kind)
  select 'mdm_jobs_pending', p.tenant_id, p.job_kind, p.jobs::double precision
  from pending p
  union all
  select g.metric, null, k.job_kind, g.value
  from mdm.aa_job_kind k
  left join (
    select p.job_kind, sum(p.claimable) as claimable, sum(p.parked) as parked
    from pending p
    group by p.job_kind) d on d.job_kind = k.job_kind
  left join (
    select r.job_kind, count(*) as jobs
    from mdm._resumable_jobs() r
    group by r.job_kind) w on w.job_kind = k.job_kind
  cross join lateral (values
    ('mdm_jobs_due', coalesce(d.claimable + d.parked, 0)::double precision),
    ('mdm_jobs_waiting', coalesce(d.parked, 0)),
    ('mdm_jobs_resumable', coalesce(w.jobs, 0)),
    ('mdm_jobs_paused', mdm._is_paused(k, clock_timestamp())::int),
    ('mdm_jobs_at_max_rate', (mdm._may_need_tokens(k) and exists (
      select from mdm._limits_of_kinds(array[k.job_kind]) l where mdm._is_rate_reached(l, 'kind', null)))::int),
    ('mdm_jobs_recently_dead', (
      select count(*)
      from mdm.aa_job j
      where j.status in ('dlq', 'failed') and j.status = 'dlq' and j.job_kind = k.job_kind
        and j.completed_at > statement_timestamp() - interval '15 minutes'))) g (metric, value)
  union all
  select 'mdm_jobs_running', j.tenant_id, j.job_kind, count(*)::double precision
  from mdm.aa_job_kind k
  cross join lateral mdm._claimed_jobs(k.job_kind) j
  group by j.tenant_id, j.job_kind
  union all
  select 'mdm_jobs_dlq', j.tenant_id, j.job_kind, count(*)::double precision
  from mdm.aa_job j
  where j.status in ('dlq', 'failed')
    and j.status = 'dlq'
  group by j.tenant_id, j.job_kind
  union all
  select 'mdm_jobs_blocked', b.tenant_id, b.job_kind, b.jobs::double precision
  from mdm._count_blocked_jobs() b
  union all
  select 'mdm_jobs_oldest_due_seconds', null, k.job_kind,
    greatest(0, extract(epoch from clock_timestamp() - mdm.oldest_due(k.job_kind)))::double precision
  from mdm.aa_job_kind k
  union all
  select 'mdm_jobs_live_runners', null, k.job_kind, count(distinct r.runner_id)::double precision
  from mdm.aa_job_kind k
  left join (select a.runner_id, unnest(a.kinds) as job_kind from mdm.job_runners() a) r on r.job_kind = k.job_kind
  where not pg_is_in_recovery()
  group by k.job_kind
  union all
  select format('mdm_jobs_%s_age_seconds', u.part), null, null,
    extract(epoch from clock_timestamp() - u.last_at)::double precision
  from mdm.aa_job_upkeep u
  union all
  select 'mdm_jobs_warning_' || w.name, w.tenant_id, w.job_kind, sum(w.amount)::double precision
  from mdm.job_warnings() w
  group by w.name, w.tenant_id, w.job_kind
  union all
  select 'mdm_jobs_warning_long_transaction', null, null, extract(epoch from t.age)::double precision
  from mdm.oldest_transaction() t
  where t.warning is not null
  union all
  select 'mdm_jobs_warning_stopped_schedule', s.tenant_id, s.job_kind, count(*)::double precision
  from mdm.aa_job_schedule s
  where s.problem is not null
    or greatest(s.due_at, s.next_at) < clock_timestamp() - interval '5 minutes'
  group by s.tenant_id, s.job_kind
  union all
  select format('mdm_jobs_untrimmed_%s_bytes', substring(t.table_name from '^aa_(.*)')), null, null,
    t.size_bytes::double precision
  from mdm.table_retention() t
  where t.retention is null
    and strpos(t.table_name, '.') = 0  -- a platform's own table has no gauge
  union all
  select 'mdm_jobs_violations', null, null, coalesce(sum(v.violations), 0)::double precision
  from mdm.aa_job_violation v
  where v.found_at > clock_timestamp() - interval '24 hours';
$$;

comment on function mdm.job_metrics() is
  'Returns the queue gauges that the metrics reference lists, for exporters. Counts per tenant and kind omit zeros, '
  'and a standby omits mdm_jobs_live_runners. Each current warning of job_warnings is a gauge mdm_jobs_warning_NAME. '
  'Every exporter reports the same values, so aggregate them with max.';
