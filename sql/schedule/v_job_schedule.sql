-- Schedules with their next run and the outcome of their last one.
create or replace view mdm.v_job_schedule with (security_barrier) as
select s.name, s.tenant_id, s.job_kind, s.cron, s.timezone, s.missed, case when not s.paused then s.next_at end as next_at,
  s.last_at, s.last_job_id, j.status as last_status, coalesce(s.problem, j.last_error) as problem, s.overlap, s.paused
from mdm.aa_job_schedule s
left join mdm.aa_job j on j.id = s.last_job_id
order by s.paused, s.next_at, s.name;

comment on view mdm.v_job_schedule is
  'All schedules, soonest first. next_at is NULL while a schedule is paused. last_at, last_job_id and last_status '
  'describe the latest job. problem is the reason why the next job cannot be enqueued, or else the latest job''s '
  'error.';
