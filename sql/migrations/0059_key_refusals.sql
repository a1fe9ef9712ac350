-- Refusals that have cooled down only the job's lock key.
call pg_temp.migrate('0059_key_refusals', $migration$
call pg_temp.lock_table('mdm.aa_job_refusal');
alter table mdm.aa_job_refusal add column lock_key text;

comment on column mdm.aa_job_refusal.lock_key is 'The job''s lock key, if the cool-down covered only that.';
$migration$);
