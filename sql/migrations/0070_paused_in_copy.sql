-- Marks the schedules that were paused when a copy was cleared, so that the installer can name them.
call pg_temp.migrate('0070_paused_in_copy', $migration$
call pg_temp.lock_table('mdm.aa_job_schedule');
alter table mdm.aa_job_schedule add column paused_in_copy boolean not null default false;

comment on column mdm.aa_job_schedule.paused_in_copy is
  'True if clear_jobs has paused the schedule in a copy, and nobody has resumed or paused it since.';
$migration$);
