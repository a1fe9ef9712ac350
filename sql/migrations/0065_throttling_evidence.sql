-- Lets the jobs that run beside a throttled job show that the provider is not to blame.
call pg_temp.migrate('0065_throttling_evidence', $migration$
call pg_temp.lock_table('mdm.aa_job_refusal');
alter table mdm.aa_job_refusal add column evidence_since timestamptz;

comment on column mdm.aa_job_refusal.evidence_since is
  'The success of a job that was claimed after this time counts against this job; NULL = after refused_at.';
$migration$);
