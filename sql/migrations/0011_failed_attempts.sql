-- An index for counting failed attempts by time.
call pg_temp.migrate('0011_failed_attempts', $migration$
call pg_temp.lock_table('mdm.aa_job_step', 'share');
create index ix_aa_job_step_attempt on mdm.aa_job_step (saved_at) where name like 'attempt %';

comment on index mdm.ix_aa_job_step_attempt is 'Finds the failed attempts of a period, for the statistics.';
$migration$);
