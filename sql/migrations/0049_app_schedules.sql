-- An application can keep schedules of its own, whose jobs have options such as a lock key.
call pg_temp.migrate('0049_app_schedules', $migration$
call pg_temp.lock_table('mdm.aa_job_schedule');
alter table mdm.aa_job_schedule
  add column from_app boolean not null default false,
  add column job_options jsonb not null default '{}';

comment on column mdm.aa_job_schedule.from_app is
  'Whether an application created it at run time, with mdm.set_app_schedule. Deployments leave it alone.';
comment on column mdm.aa_job_schedule.job_options is 'Any of lock_key, priority, max_attempts and context, for its jobs.';
$migration$);
