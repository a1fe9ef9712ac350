-- The kind setting idempotent.
call pg_temp.migrate('0062_idempotent', $migration$
call pg_temp.lock_table('mdm.aa_job_kind');
alter table mdm.aa_job_kind add column idempotent boolean not null default false;

comment on column mdm.aa_job_kind.idempotent is
  'Whether a second run cannot harm the first, so that a job is recovered early whenever its runner is gone.';
$migration$);
