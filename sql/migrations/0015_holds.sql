-- Lock keys and limits that cancelled jobs keep while their handlers are still running.
call pg_temp.migrate('0015_holds', $migration$
call pg_temp.lock_table('mdm.aa_job_runner');
alter table mdm.aa_job_runner add column syncs_holds boolean not null default false;

comment on column mdm.aa_job_runner.syncs_holds is 'Whether it calls mdm.sync_holds. Only the jobs of such runners get holds.';

-- No policy: like running jobs, the holds of all tenants count against a kind's limit.
create table mdm.aa_job_hold (
  lease_no bigint primary key,
  job_id bigint not null,
  job_kind text not null,
  tenant_id uuid,
  lock_key text,
  runner_id text not null);

create index ix_aa_job_hold_key on mdm.aa_job_hold (lock_key);
create index ix_aa_job_hold_kind on mdm.aa_job_hold (job_kind);

comment on table mdm.aa_job_hold is
  'Attempts whose handlers are still running after cancellation. Each counts as a running job for lock keys and limits.';
comment on column mdm.aa_job_hold.lease_no is 'The lease of the attempt.';
comment on column mdm.aa_job_hold.job_id is 'The job, which may have been replayed or deleted since.';
comment on column mdm.aa_job_hold.job_kind is 'The job''s kind.';
comment on column mdm.aa_job_hold.tenant_id is 'The job''s tenant.';
comment on column mdm.aa_job_hold.lock_key is 'The job''s lock key, if it has one.';
comment on column mdm.aa_job_hold.runner_id is 'The process in which the handler runs.';
comment on index mdm.ix_aa_job_hold_key is 'Finds the hold on a lock key.';
comment on index mdm.ix_aa_job_hold_kind is 'Counts holds against the limits of a kind.';
$migration$);
