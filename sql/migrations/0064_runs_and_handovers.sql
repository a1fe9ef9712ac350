-- Runs that keep their schedule's lock key while they wait, and jobs that have continued in an existing job.
call pg_temp.migrate('0064_runs_and_handovers', $migration$
-- No policies: only the engine's functions read these tables, and they reach their jobs through aa_job.
create table mdm.aa_job_schedule_run (
  lock_key text not null,
  tenant uuid not null,
  first_id bigint not null,
  primary key (lock_key, tenant, first_id));

create index ix_aa_job_schedule_run_first on mdm.aa_job_schedule_run (first_id);

comment on table mdm.aa_job_schedule_run is
  'The runs of schedules without overlap that have waited or continued. A row counts only while its run is unfinished.';
comment on column mdm.aa_job_schedule_run.lock_key is 'The lock key of the schedule.';
comment on column mdm.aa_job_schedule_run.tenant is 'The tenant''s ID; the nil UUID = none.';
comment on column mdm.aa_job_schedule_run.first_id is 'The job that began the run. It may have been deleted.';
comment on index mdm.ix_aa_job_schedule_run_first is 'Finds the row to delete with a run''s latest job.';

insert into mdm.aa_job_schedule_run (lock_key, tenant, first_id)
select distinct r.lock_key, coalesce(r.tenant_id, '00000000-0000-0000-0000-000000000000'), r.first_id
from (
  select j.lock_key, j.tenant_id, coalesce(c.first_id, j.id) as first_id, j.job_kind, j.idempotency_key
  from mdm.aa_job j
  left join mdm.aa_job_continuation c on c.job_id = j.id
  where starts_with(j.lock_key, 'schedule:')
    and j.completed_at is null
    and (c.job_id is not null or exists (select from mdm.aa_job_wait w where w.job_id = j.id and w.wait_no > 0))
  union all
  select 'schedule:' || (s.value #>> '{}'), j.tenant_id, c.first_id, j.job_kind, j.idempotency_key
  from mdm.aa_job_continuation c
  join mdm.aa_job_step s on s.job_id = c.job_id and s.name = 'jobrunner.schedule'
  join mdm.aa_job j on j.id = c.job_id
  where j.completed_at is null) r
left join mdm.aa_job f on f.id = r.first_id
-- A workflow that began in another kind only shares the key.
where not exists (
  select
  from mdm.aa_job_schedule s
  where 'schedule:' || s.name = r.lock_key
    and coalesce(s.tenant_id::text, '') = coalesce(r.tenant_id::text, '')
    and s.job_kind <> coalesce(f.job_kind, r.job_kind)
    and starts_with(coalesce(f.idempotency_key, r.idempotency_key), s.name || '@') is not true);

create table mdm.aa_job_handover (
  job_id bigint primary key,
  target_id bigint not null,
  outcome jsonb,
  ended_at timestamptz);

create index ix_aa_job_handover_target on mdm.aa_job_handover (target_id);

comment on table mdm.aa_job_handover is 'The jobs that have continued in an existing job, which their parents follow.';
comment on column mdm.aa_job_handover.job_id is 'The last job of its own workflow. It may have been deleted.';
comment on column mdm.aa_job_handover.target_id is 'The existing job.';
comment on column mdm.aa_job_handover.outcome is 'The outcome of the existing job, copied here before it was deleted.';
comment on column mdm.aa_job_handover.ended_at is 'When that job ended.';
comment on index mdm.ix_aa_job_handover_target is 'Finds the jobs that have continued in a job.';
$migration$);
