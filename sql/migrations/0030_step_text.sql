-- The value of a step as its handler wrote it.
call pg_temp.migrate('0030_step_text', $migration$
call pg_temp.lock_table('mdm.aa_job_step');
alter table mdm.aa_job_step add column value_text text;

comment on column mdm.aa_job_step.value_text is
  'The value as save_step_text received it, if jsonb has changed the order of its keys or the form of a number.';
$migration$);
