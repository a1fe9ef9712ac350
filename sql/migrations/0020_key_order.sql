-- The index behind strict_order.
call pg_temp.migrate('0020_key_order', $migration$
call pg_temp.lock_table('mdm.aa_job', 'share');
-- The predicate differs from that of ix_aa_job_lock_key, so the planner cannot take one for the other.
-- squawk-ignore require-concurrent-index-creation
create index ix_aa_job_key_order on mdm.aa_job (
    lock_key, coalesce(tenant_id, '00000000-0000-0000-0000-000000000000'), job_kind, id)
  where lock_key is not null and status in ('pending', 'running', 'dlq');

comment on index mdm.ix_aa_job_key_order is 'Finds the oldest unfinished or dead job of a lock key in each kind.';
$migration$);
