-- The index behind the list of a tenant's jobs.
call pg_temp.migrate('0055_tenant_history', $migration$
call pg_temp.lock_table('mdm.aa_job', 'share');
-- A job gets one entry, when it ends, and none without a tenant. The indexes of claims find the unfinished jobs.
-- squawk-ignore require-concurrent-index-creation
create index ix_aa_job_tenant_history on mdm.aa_job (tenant_id, job_kind, status, id)
  where tenant_id is not null and completed_at is not null;

comment on index mdm.ix_aa_job_tenant_history is 'Finds the newest finished jobs of a tenant for get_jobs.';
$migration$);
