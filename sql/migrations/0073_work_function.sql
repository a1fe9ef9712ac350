-- Kinds whose jobs work for many tenants.
call pg_temp.migrate('0073_work_function', $migration$
call pg_temp.lock_table('mdm.aa_job_kind');
alter table mdm.aa_job_kind add column work_function text;

comment on column mdm.aa_job_kind.work_function is
  'Set if each job works for many tenants, so that rates and the limits of tenants apply to the work, not to the jobs. '
  'Function (uuid[]) returns int that enqueues a job if these tenants (NULL = all) have due work. Not a setting.';
$migration$);
