-- Schedules can be paused, and can avoid overlapping runs.
call pg_temp.migrate('0013_schedule_controls', $migration$
call pg_temp.lock_table('mdm.aa_job_schedule');
alter table mdm.aa_job_schedule
  add column overlap boolean not null default true,
  add column paused boolean not null default false;

comment on column mdm.aa_job_schedule.overlap is 'If false, no job is enqueued while the previous one is pending or running.';
comment on column mdm.aa_job_schedule.paused is 'If true, no jobs are enqueued and due_at is infinity.';
comment on column mdm.aa_job_schedule.cron is 'A cron expression, a macro such as @daily, or an interval such as 30s.';
$migration$);
