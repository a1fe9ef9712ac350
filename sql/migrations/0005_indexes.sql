-- The indexes of the job table.
call pg_temp.migrate('0005_indexes', $migration$

-- The indexes of mdm.aa_job, each with its reason. Made once, all or none: "create index if not exists" would wait for everybody who
-- writes, and let nobody write meanwhile, to find that there is nothing to do.
do $$
begin
  if to_regclass('mdm.ix_aa_job_dead') is not null then
    return;
  end if;

  -- Claim: one lane is (kind, priority), within it the order of S4.1. Equality on the first two, a range on the third.
  create index ix_aa_job_claim on mdm.aa_job (job_kind, priority, available_at, id)
    where status = 'pending';

  -- Claim of workers that are bound to tenants: one of 1,000 tenants in a million rows 164 ms without, 0.03 ms with it.
  create index ix_aa_job_claim_tenant on mdm.aa_job (tenant_id, job_kind, priority, available_at, id)
    where status = 'pending' and tenant_id is not null;

  -- Recovery and the views of running jobs. Never finish, fail or extend: those reach rows by id alone.
  create index ix_aa_job_running on mdm.aa_job (job_kind, claimed_at)
    where status = 'running';

  -- Idempotency (S10.1): one row per key and generation, NULL tenants equal (D6).
  create unique index uq_aa_job_key on mdm.aa_job (tenant_id, job_kind, idempotency_key, key_no) nulls not distinct
    where idempotency_key is not null;

  -- Retention of done jobs, oldest first per kind (D22). A BRIN would be cheaper to write, but after the first purges new rows share
  -- pages with old ones and every range looks old.
  create index ix_aa_job_done on mdm.aa_job (job_kind, completed_at)
    where status = 'done';

  -- The dead letter queue (S9.1), counts of stopped jobs, and their retention; small beside the table. The time before the status: under
  -- row-level security the equality of an enum is no index condition, it is not leakproof.
  create index ix_aa_job_dead on mdm.aa_job (job_kind, completed_at, status)
    where status in ('dlq', 'failed');
end
$$;

comment on index mdm.ix_aa_job_claim is 'Serves claim_job, in the order of priority, due time and ID.';
comment on index mdm.ix_aa_job_claim_tenant is 'Serves claim_job of workers bound to tenants.';
comment on index mdm.ix_aa_job_running is 'Serves recover_stale_jobs and the views of running jobs.';
comment on index mdm.uq_aa_job_key is 'One row per idempotency key and generation.';
comment on index mdm.ix_aa_job_done is 'Serves purge_jobs and watch_invariants.';
comment on index mdm.ix_aa_job_dead is 'Serves v_job_dlq, purge_jobs and watch_invariants.';

$migration$);
