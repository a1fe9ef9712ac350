-- Kinds that redact content which is no secret where a job's key repeats it.
call pg_temp.migrate('0078_shown_in_keys', $migration$
call pg_temp.lock_table('mdm.aa_job_kind');
alter table mdm.aa_job_kind add column shown_in_keys text[];

comment on column mdm.aa_job_kind.shown_in_keys is
  'Elements of redact whose values are no reason to mask a job''s idempotency key or lock key. Not a setting.';
$migration$);
