-- Waits that end early and keep what their run saw, and workflows that continue in a new job.
call pg_temp.migrate('0029_wait_history', $migration$
call pg_temp.lock_table('mdm.aa_job_wait');
alter table mdm.aa_job_wait
  add column until text not null default 'all',
  add column note jsonb;

comment on column mdm.aa_job_wait.until is
  'When it is over: all (every item has ended), first (one has) or failure (all have, or one has ended badly).';
comment on column mdm.aa_job_wait.note is
  'What the worker saved with it, to compare later runs with. The engine does not read it.';

-- No policy: only the engine's functions read it, and they reach its jobs through aa_job.
create table mdm.aa_job_continuation (
  job_id bigint primary key,
  first_id bigint not null);

create index ix_aa_job_continuation_first on mdm.aa_job_continuation (first_id, job_id);

comment on table mdm.aa_job_continuation is 'The jobs that continue a workflow which another job began.';
comment on column mdm.aa_job_continuation.job_id is 'Job ID.';
comment on column mdm.aa_job_continuation.first_id is 'The job that began the workflow. It may have been deleted.';
comment on index mdm.ix_aa_job_continuation_first is 'Finds the latest job of a workflow.';

create type mdm._wait_request as (
  job_id bigint,
  tenant_id uuid,
  wait_no int,
  name text,
  items jsonb,
  until text,
  timeout interval,
  note jsonb,
  depth int,
  old_state text,
  old_size int);

comment on type mdm._wait_request is
  'A wait that open_waits is to open. old_state and old_size are NULL unless the job has begun it before. Private.';
$migration$);
