-- The index behind the list of a tenant's jobs.
call pg_temp.migrate('0055_tenant_history', $migration$
do $$
declare
  c_is_valid constant boolean := (
    select i.indisvalid from pg_catalog.pg_index i where i.indexrelid = to_regclass('mdm.ix_aa_job_tenant_history'));
begin
  -- An operator may have built it concurrently before the upgrade, or have tried to.
  if c_is_valid then
    return;
  elsif not c_is_valid then
    call pg_temp.lock_table('mdm.aa_job');
    drop index mdm.ix_aa_job_tenant_history;
  end if;
  call pg_temp.lock_table('mdm.aa_job', 'share');
  -- A job gets one entry, when it ends, and none without a tenant. The indexes of claims find the unfinished jobs.
  create index ix_aa_job_tenant_history on mdm.aa_job (tenant_id, job_kind, status, id)
    where tenant_id is not null and completed_at is not null;
end
$$;

comment on index mdm.ix_aa_job_tenant_history is 'Finds the finished jobs of a tenant for get_jobs and purge_tenant.';
$migration$);
