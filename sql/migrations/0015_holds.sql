-- Lock keys and limits that cancelled jobs keep while their handlers are still running.
call pg_temp.migrate('0015_holds', $migration$
-- Not a column of aa_job_runner: a function returns its row type, so adding one would fail the calls in flight.
call pg_temp.lock_table('mdm.aa_job_runner', 'share row exclusive');
create unlogged table mdm.aa_job_hold_runner (
  runner_id text primary key references mdm.aa_job_runner on delete cascade);

comment on table mdm.aa_job_hold_runner is 'Runners that call mdm.sync_holds. Only their jobs get holds.';
comment on column mdm.aa_job_hold_runner.runner_id is 'The runner.';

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
