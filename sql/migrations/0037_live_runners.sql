-- Finds the live runners without reading the row versions that an old snapshot keeps.
call pg_temp.migrate('0037_live_runners', $migration$

call pg_temp.lock_table('mdm.aa_job_runner');
-- squawk-ignore require-concurrent-index-creation
create index ix_aa_job_runner_expiry on mdm.aa_job_runner (expires_at);

comment on index mdm.ix_aa_job_runner_expiry is 'Serves enqueues and monitoring while an old snapshot is held.';

$migration$);
