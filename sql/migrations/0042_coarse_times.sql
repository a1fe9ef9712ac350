-- Two indexed times change at most once a minute, so that most updates of their rows add no index entries.
call pg_temp.migrate('0042_coarse_times', $migration$
comment on column mdm.aa_job_runner.expires_at is
  'The runner is presumed dead after this time, or 90 seconds after seen_at if that is earlier.';
comment on column mdm.aa_job_schedule.due_at is
  'The next job is enqueued when both this time and next_at have passed. After an error, it is the retry time.';
$migration$);
