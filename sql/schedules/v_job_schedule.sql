-- Schedules with their next run and the outcome of their last one.
create or replace view mdm.v_job_schedule with (security_barrier) as
select s.name, s.tenant_id, s.job_kind, s.cron, s.timezone, s.missed,
  case when not s.paused then s.next_at end as next_at, s.last_at, l.last_job_id, j.status as last_status,
  coalesce(s.problem, j.last_error) as problem, s.overlap, s.paused,
  (select t.name from mdm.aa_tenant t where t.id = s.tenant_id) as tenant_name, s.from_app
from mdm.aa_job_schedule s
-- If the latest job is a workflow that has continued in a new job, show that job. This repeats _latest_job, which a
-- reader of the view has no privilege to call.
cross join lateral (
  select coalesce(max(c.job_id), s.last_job_id)
  from mdm.aa_job_continuation c
  where c.first_id = s.last_job_id) l (last_job_id)
left join mdm.aa_job j on j.id = l.last_job_id
where mdm.require_isolation()
order by s.paused, s.next_at, s.name;

comment on view mdm.v_job_schedule is 'All schedules, soonest first.';
comment on column mdm.v_job_schedule.name is 'Name of the schedule, unique for the tenant.';
comment on column mdm.v_job_schedule.tenant_id is 'Tenant of its jobs, or NULL if they have none.';
comment on column mdm.v_job_schedule.job_kind is 'Kind of its jobs.';
comment on column mdm.v_job_schedule.cron is 'Cron expression or interval.';
comment on column mdm.v_job_schedule.timezone is 'Time zone of the cron expression.';
comment on column mdm.v_job_schedule.missed is
  'Which runs missed during downtime are enqueued: once (the latest), all or skip (none).';
comment on column mdm.v_job_schedule.next_at is 'Next scheduled time, or NULL while paused.';
comment on column mdm.v_job_schedule.last_at is 'Scheduled time of the latest job.';
comment on column mdm.v_job_schedule.last_job_id is 'ID of the latest job, or of the job in which that has continued.';
comment on column mdm.v_job_schedule.last_status is
  'Status of the latest job, or NULL if there is none or it was deleted.';
comment on column mdm.v_job_schedule.problem is
  'Why the next job cannot be enqueued, or else the latest job''s error.';
comment on column mdm.v_job_schedule.overlap is 'Whether a job is enqueued while the previous one is unfinished.';
comment on column mdm.v_job_schedule.paused is 'Whether the schedule is paused.';
comment on column mdm.v_job_schedule.tenant_name is 'Name of the tenant.';
comment on column mdm.v_job_schedule.from_app is 'Whether an application created it at run time.';
