-- Runners that cannot record the outcomes of their jobs.
call pg_temp.migrate('0075_stalled_runners', $migration$
call pg_temp.lock_table('mdm.aa_job_known_runner');
alter table mdm.aa_job_known_runner add column stalled_since timestamptz;

comment on column mdm.aa_job_known_runner.stalled_since is 'Since when it reports that it cannot record outcomes.';
$migration$);
