-- Failures, waiting time and run time per minute, and quarter-hour totals for long periods.
call pg_temp.migrate('0010_statistics', $migration$
call pg_temp.lock_table('mdm.aa_job_minute');
alter table mdm.aa_job_minute
  add column errors int not null default 0,
  add column timed int not null default 0,
  add column wait_seconds double precision not null default 0,
  add column max_wait_seconds double precision,
  add column run_seconds double precision not null default 0,
  add column max_run_seconds double precision;

create table mdm.aa_job_quarter_hour (like mdm.aa_job_minute, primary key (minute, job_kind));

comment on column mdm.aa_job_minute.errors is 'Failed attempts.';
comment on column mdm.aa_job_minute.timed is 'Done jobs whose waiting time and run time were measured.';
comment on column mdm.aa_job_minute.wait_seconds is 'Total time from due to claimed.';
comment on column mdm.aa_job_minute.max_wait_seconds is 'Longest time from due to claimed.';
comment on column mdm.aa_job_minute.run_seconds is 'Total time from claimed to done.';
comment on column mdm.aa_job_minute.max_run_seconds is 'Longest time from claimed to done.';

comment on table mdm.aa_job_quarter_hour is 'Quarter-hour totals of mdm.aa_job_minute, kept for a week. Read them with mdm.job_stats.';
comment on column mdm.aa_job_quarter_hour.minute is 'Start of the quarter hour.';
comment on column mdm.aa_job_quarter_hour.job_kind is 'Job kind.';
comment on column mdm.aa_job_quarter_hour.done is 'Jobs that succeeded.';
comment on column mdm.aa_job_quarter_hour.dead is 'Jobs that entered the dead letter queue.';
comment on column mdm.aa_job_quarter_hour.errors is 'Failed attempts.';
comment on column mdm.aa_job_quarter_hour.timed is 'Done jobs whose waiting time and run time were measured.';
comment on column mdm.aa_job_quarter_hour.wait_seconds is 'Total time from due to claimed.';
comment on column mdm.aa_job_quarter_hour.max_wait_seconds is 'Longest time from due to claimed.';
comment on column mdm.aa_job_quarter_hour.run_seconds is 'Total time from claimed to done.';
comment on column mdm.aa_job_quarter_hour.max_run_seconds is 'Longest time from claimed to done.';
$migration$);
