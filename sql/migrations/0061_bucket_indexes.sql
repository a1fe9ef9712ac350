-- Lets claims and maintenance find the buckets that concern them, however many others there are.
call pg_temp.migrate('0061_bucket_indexes', $migration$
call pg_temp.lock_table('mdm.aa_job_bucket', 'share');

-- The table has at most one narrow row for each tenant or lock key that has used its rate lately.
-- squawk-ignore require-concurrent-index-creation
create index ix_aa_job_bucket_tenant_wake on mdm.aa_job_bucket (tenant_id, job_kind, wake_at)
  where wake_at is not null and tenant_id is not null;
-- squawk-ignore require-concurrent-index-creation
create index ix_aa_job_bucket_unused on mdm.aa_job_bucket ((name like '% % % %'), job_kind, tokens_at);

comment on index mdm.ix_aa_job_bucket_tenant_wake is 'Finds the timers of one tenant, for a claim that names tenants.';
comment on index mdm.ix_aa_job_bucket_unused is
  'Finds the buckets of a limit that have been unused longest. The first column is true for those of lock keys.';
$migration$);
