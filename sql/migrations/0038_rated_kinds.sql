-- A claim finds the kinds with a rate without reading the others.
call pg_temp.migrate('0038_rated_kinds', $migration$
call pg_temp.lock_table('mdm.aa_job_kind', 'share');

-- squawk-ignore require-concurrent-index-creation
create index ix_aa_job_kind_rated on mdm.aa_job_kind (job_kind)
  where max_rate is not null or max_rate_per_tenant is not null;

comment on index mdm.ix_aa_job_kind_rated is 'Finds the kinds that have a rate.';
$migration$);
