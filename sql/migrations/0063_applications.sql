-- The applications that declare a kind.
call pg_temp.migrate('0063_applications', $migration$
call pg_temp.lock_table('mdm.aa_job_declaration');
alter table mdm.aa_job_declaration add column applications text[] not null default '{}';

comment on column mdm.aa_job_declaration.applications is
  'The Celery applications that declare the kind. The first one has registered it most recently.';
$migration$);
