-- Waits for a shared key that have taken a signal which was addressed to their workflow.
call pg_temp.migrate('0072_plain_waits', $migration$
call pg_temp.lock_table('mdm.aa_job_wait');
alter table mdm.aa_job_wait
  add column may_have_plain boolean not null default true,
  add column addressed_places int[] not null default '{}';

comment on column mdm.aa_job_wait.may_have_plain is
  'False if no item is for a shared key, which saves reading the items to look for addressed signals.';
comment on column mdm.aa_job_wait.addressed_places is
  'The items that were for a shared key, and now have the key of a signal that was addressed to the workflow.';
$migration$);
