-- Jobs that are done, and whose handlers may still return a result.
call pg_temp.migrate('0074_pending_results', $migration$
-- No policy: the functions reach these rows through jobs that the login can see.
create table mdm.aa_job_pending_result (
  job_id bigint primary key,
  heartbeat_at timestamptz not null default clock_timestamp());

comment on table mdm.aa_job_pending_result is
  'The done jobs whose handlers have yet to return, and may return a result. Their parents go on waiting.';
comment on column mdm.aa_job_pending_result.job_id is 'The job.';
comment on column mdm.aa_job_pending_result.heartbeat_at is 'When its runner was last known to run the handler.';
$migration$);
