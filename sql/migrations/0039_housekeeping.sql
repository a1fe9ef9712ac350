-- Housekeeping records its failures, and surveys notice changed triggers.
call pg_temp.migrate('0039_housekeeping', $migration$
call pg_temp.lock_table('mdm.aa_job_survey');
alter table mdm.aa_job_survey
  add column triggers text,
  add column notes_since timestamptz;

comment on column mdm.aa_job_survey.triggers is 'The version of the floors'' triggers; NULL = one was disabled.';
comment on column mdm.aa_job_survey.notes_since is 'The mark of the first note that is left to delete; NULL = none.';

create sequence mdm.aa_job_survey_tries minvalue 0;

comment on sequence mdm.aa_job_survey_tries is
  'Counts the surveys that have begun since one last finished. A cancelled statement can leave no other trace.';

create table mdm.aa_job_housekeeping_error (
  task text not null,
  failed_at timestamptz not null,
  error text not null,
  primary key (task, failed_at));

comment on table mdm.aa_job_housekeeping_error is
  'The latest error of each housekeeping task of a claim, until the task works again. v_job_health shows it.';
comment on column mdm.aa_job_housekeeping_error.task is 'survey or sweep.';
comment on column mdm.aa_job_housekeeping_error.failed_at is 'When it failed.';
comment on column mdm.aa_job_housekeeping_error.error is 'The message and its SQLSTATE.';
$migration$);
