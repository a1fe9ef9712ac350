-- Kinds, jobs, runners and maintenance records.
call pg_temp.migrate('0004_tables', $migration$

-- Registry of job kinds and every setting of a kind (D14); kinds are disabled, never deleted. Changed by mdm.set_job_kind.
create table if not exists mdm.aa_job_kind (
  job_kind text primary key,
  description text not null default '',
  -- S6.2
  base_delay interval not null default '30 seconds',
  max_delay interval not null default '24 hours',
  jitter double precision not null default 0.1,
  max_attempts int not null default 10,
  priority int not null default 100,
  -- S8.1
  stale_ttl interval not null default '15 minutes',
  handler_timeout interval,
  -- D22
  retention_done interval default '168 hours',
  retention_dlq interval,
  retention_failed interval,
  audit_level text not null default 'full',
  tenant_required boolean not null default false,
  redact text[] not null default '{}',
  paused_until timestamptz,
  paused_reason text,
  enabled boolean not null default true,
  constraint aa_job_kind_name_check check (job_kind ~ '^[a-z][a-z0-9_.:-]{0,62}$'),
  -- intervals are hours or seconds, never days or months: a calendar day is not always 24 hours (D7)
  constraint aa_job_kind_delay_check check (
    base_delay > '0' and base_delay <= max_delay and max_delay <= '87600 hours'
    and extract(day from base_delay) = 0 and extract(month from base_delay) = 0
    and extract(day from max_delay) = 0 and extract(month from max_delay) = 0),
  constraint aa_job_kind_jitter_check check (jitter >= 0 and jitter <= 1),
  constraint aa_job_kind_max_attempts_check check (max_attempts >= 1),
  -- D5
  constraint aa_job_kind_stale_ttl_check check (
    stale_ttl >= '15 seconds' and stale_ttl <= '87600 hours'
    and extract(day from stale_ttl) = 0 and extract(month from stale_ttl) = 0),
  -- what lies before the calendar's beginning cannot be computed, and would stop the purge of all kinds
  constraint aa_job_kind_retention_check check (
    retention_done <= '876000 hours' and retention_dlq <= '876000 hours' and retention_failed <= '876000 hours'),
  constraint aa_job_kind_handler_timeout_check check (handler_timeout > '0' and handler_timeout <= '87600 hours'),
  constraint aa_job_kind_audit_level_check check (audit_level in ('full', 'exceptions'))
);

comment on table mdm.aa_job_kind is 'Job kinds and their settings. Change them with mdm.set_job_kind.';
comment on column mdm.aa_job_kind.job_kind is 'Name of the kind, for instance cleanup_jobs.';
comment on column mdm.aa_job_kind.description is 'What jobs of this kind do.';
comment on column mdm.aa_job_kind.base_delay is 'Backoff after the first failed attempt.';
comment on column mdm.aa_job_kind.max_delay is 'Upper limit of the backoff and of p_retry_after.';
comment on column mdm.aa_job_kind.jitter is 'Fraction of the delay that is added at random, 0 to 1.';
comment on column mdm.aa_job_kind.max_attempts is 'Default number of attempts before a job is dead.';
comment on column mdm.aa_job_kind.priority is 'Default priority. Lower numbers run first.';
comment on column mdm.aa_job_kind.stale_ttl is 'A running job is recovered after this long without a heartbeat; at least 15 seconds.';
comment on column mdm.aa_job_kind.handler_timeout is 'Maximum run time of a handler, independent of stale_ttl; NULL = no limit.';
comment on column mdm.aa_job_kind.retention_done is 'How long done jobs are kept, NULL or negative = forever.';
comment on column mdm.aa_job_kind.retention_dlq is 'How long dead jobs are kept, NULL or negative = forever.';
comment on column mdm.aa_job_kind.retention_failed is 'How long cancelled jobs are kept, NULL or negative = forever.';
comment on column mdm.aa_job_kind.audit_level is '"full", or "exceptions" to omit the job_enqueued and job_done rows.';
comment on column mdm.aa_job_kind.tenant_required is 'Whether a job of this kind must name a tenant.';
comment on column mdm.aa_job_kind.redact is 'Payload keys whose values are hidden in views and audit snapshots, at any depth and in upper or lower case.';
comment on column mdm.aa_job_kind.paused_until is 'Not claimed before this time; infinity = until resumed, NULL = not paused.';
comment on column mdm.aa_job_kind.paused_reason is 'Why it is paused.';
comment on column mdm.aa_job_kind.enabled is 'If false, enqueue raises MJ003. Queued jobs still run.';

-- The jobs (S4, S5). Written only by the functions of this schema: a transition is visible in the function that makes it, so there
-- is no trigger here, and no foreign key in either direction (D14; discard and purge delete rows).
-- fillfactor leaves room for the versions of one run (claim, heartbeats, finish) on the same page, so that heartbeats stay HOT.
create table if not exists mdm.aa_job (
  id bigint generated always as identity primary key,
  tenant_id uuid,
  job_kind text not null,
  status mdm.job_status not null default 'pending',
  priority int not null,
  available_at timestamptz not null default clock_timestamp(),
  payload jsonb not null default '{}',
  context jsonb,
  attempts int not null default 0,
  max_attempts int not null,
  idempotency_key text,
  key_no int not null default 0,
  lease_no bigint,
  claimed_by text,
  claimed_at timestamptz,
  heartbeat_at timestamptz,
  claimed_together int,
  run_alone boolean not null default false,
  releases int not null default 0,
  recoveries int not null default 0,
  last_error text,
  created_at timestamptz not null default clock_timestamp(),
  completed_at timestamptz,
  constraint aa_job_running_check check (
    status <> 'running' or (claimed_by is not null and claimed_at is not null and lease_no is not null)),
  constraint aa_job_pending_check check (
    status <> 'pending' or (claimed_by is null and claimed_at is null and heartbeat_at is null)),
  constraint aa_job_completed_at_check check ((completed_at is not null) = (status in ('done', 'dlq', 'failed'))),
  constraint aa_job_payload_check check (jsonb_typeof(payload) = 'object'),
  constraint aa_job_attempts_check check (attempts >= 0),
  constraint aa_job_max_attempts_check check (max_attempts >= 1),
  constraint aa_job_idempotency_key_check check (octet_length(idempotency_key) between 1 and 255)
) with (
  fillfactor = 85,
  autovacuum_vacuum_scale_factor = 0.01,
  autovacuum_analyze_scale_factor = 0.05,
  autovacuum_vacuum_insert_scale_factor = 0.05,
  autovacuum_vacuum_cost_delay = 0
);

-- A login that is bound to tenants sees and writes their jobs only, in definer functions and views too: session_user is the login
-- wherever the code runs, and FORCE binds the owner, as whom these work. The bound list is read once per statement. A nil uuid is no tenant;
-- it stands for the platform's own jobs, which a bound login does not see.
-- Only what is missing or different is changed: this file is applied again beside clients at work.
do $$
declare
  v_known text := (
    select pg_get_expr(p.polqual, p.polrelid)
    from pg_catalog.pg_policy p
    where p.polrelid = 'mdm.aa_job'::regclass and p.polname = 'aa_job_tenant');
begin
  if v_known like '%ARRAY(%' then
    return;
  end if;
  call pg_temp.lock_table('mdm.aa_job');
  execute case when v_known is null then 'create' else 'alter' end || $policy$ policy aa_job_tenant on mdm.aa_job
    using (coalesce(
      coalesce(tenant_id, '00000000-0000-0000-0000-000000000000'::uuid) = any ((select nullif(array(
        select pt.tenant_id
        from mdm.aa_principal_tenant pt
        where pt.principal_id = any (coalesce(
          nullif(array(select p.id from mdm.aa_principal p where p.role_name = session_user), '{}'),
          array(select p.id from mdm.aa_principal p where p.name = 'unknown')))), '{}'))::uuid[]),
      true))$policy$;
  alter table mdm.aa_job enable row level security;
  alter table mdm.aa_job force row level security;
end
$$;

-- The owner of mdm._all_jobs sees all of them.
do $$
begin
  if pg_temp.uses_roles()
    and not exists (select from pg_catalog.pg_policy p where p.polrelid = 'mdm.aa_job'::regclass and p.polname = 'aa_job_all')
  then
    call pg_temp.lock_table('mdm.aa_job');
    create policy aa_job_all on mdm.aa_job to mdm_platform using (true);
  end if;
end
$$;

-- Comments need this lock. It interrupts autovacuum and blocks no client.
call pg_temp.lock_table('mdm.aa_job', 'share update exclusive');
comment on table mdm.aa_job is 'The jobs. Enqueue with mdm.enqueue_job, never with INSERT.';
comment on column mdm.aa_job.id is 'Job ID.';
comment on column mdm.aa_job.tenant_id is 'The tenant, or NULL for a job without one.';
comment on column mdm.aa_job.job_kind is 'A name from mdm.aa_job_kind.';
comment on column mdm.aa_job.status is 'Current state.';
comment on column mdm.aa_job.priority is 'Lower numbers run first.';
comment on column mdm.aa_job.available_at is 'Not claimed before this time.';
comment on column mdm.aa_job.payload is 'The arguments, as a JSON object.';
comment on column mdm.aa_job.context is 'Trace context and other metadata.';
comment on column mdm.aa_job.attempts is 'Attempts so far. A claim adds one and a release takes it back.';
comment on column mdm.aa_job.max_attempts is 'Attempts after which a failure is final.';
comment on column mdm.aa_job.idempotency_key is 'Unique per tenant and kind until the job is purged; 1 to 255 bytes.';
comment on column mdm.aa_job.key_no is 'Generation of the key. An update of a job that is no longer pending creates the next one.';
comment on column mdm.aa_job.lease_no is 'Random number that identifies the claim and is needed to finish it. NULL after recovery or replay.';
comment on column mdm.aa_job.claimed_by is 'worker_id of the last claim, <host>/<pid>/<uuid>; NULL while pending.';
comment on column mdm.aa_job.claimed_at is 'Time of the last claim; NULL while pending.';
comment on column mdm.aa_job.heartbeat_at is 'Time of the last heartbeat; NULL before the first.';
comment on column mdm.aa_job.claimed_together is 'Number of jobs in the last claim; 2 if another job of the same process went stale with it.';
comment on column mdm.aa_job.run_alone is 'Runs in isolation, because it was one of several jobs whose worker died.';
comment on column mdm.aa_job.releases is 'How often it was released unfinished.';
comment on column mdm.aa_job.recoveries is 'How often it was recovered from a dead worker.';
comment on column mdm.aa_job.last_error is 'Text of the last failure or recovery, at most 8,192 bytes.';
comment on column mdm.aa_job.created_at is 'When it was enqueued.';
comment on column mdm.aa_job.completed_at is 'When it became done, dlq or failed; otherwise NULL.';

-- Registry of live runner processes: which of them want a NOTIFY, and whether a kind is served at all. Unlogged: after a crash
-- the runners announce themselves again. Never evidence about a lease.
create unlogged table if not exists mdm.aa_job_runner (
  runner_id text primary key,
  kinds text[] not null,
  tenant_ids uuid[],
  hungry boolean not null default true,
  seen_at timestamptz not null default clock_timestamp(),
  expires_at timestamptz not null
) with (fillfactor = 50, autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_cost_delay = 0);

comment on table mdm.aa_job_runner is 'Live runner processes, written by mdm.announce_runner. Enqueue reads it to decide whether to notify.';
comment on column mdm.aa_job_runner.runner_id is 'The process, <host>/<pid>/<uuid>.';
comment on column mdm.aa_job_runner.kinds is 'Kinds it serves.';
comment on column mdm.aa_job_runner.tenant_ids is 'Tenants it is restricted to, NULL = all.';
comment on column mdm.aa_job_runner.hungry is 'Whether it is waiting for work. Enqueue notifies only then.';
comment on column mdm.aa_job_runner.seen_at is 'Last announcement.';
comment on column mdm.aa_job_runner.expires_at is 'The runner is presumed dead after this time.';

-- When each part of the upkeep last ran to its end (D17): who heals must be watched.
create table if not exists mdm.aa_job_upkeep (
  part text primary key,
  last_at timestamptz not null,
  last_jobs int not null,
  last_id bigint,
  next_at timestamptz
) with (fillfactor = 50);

comment on table mdm.aa_job_upkeep is 'When each maintenance task last completed. v_job_health warns when one is overdue.';
comment on column mdm.aa_job_upkeep.part is 'The task: recover, purge, invariants, or a name passed to mdm.note_upkeep.';
comment on column mdm.aa_job_upkeep.last_at is 'End of its last run.';
comment on column mdm.aa_job_upkeep.last_jobs is 'Rows handled in the last run; for invariants, the violations found.';
comment on column mdm.aa_job_upkeep.last_id is 'Last job ID that the invariant check reached; NULL = it starts over.';
comment on column mdm.aa_job_upkeep.next_at is 'Earliest time of the next invariant check.';

-- What the cleanup found to be wrong (S11, D17): a warning is gone with the session that it was given to.
create table if not exists mdm.aa_job_violation (
  name text primary key,
  found_at timestamptz not null,
  violations bigint not null,
  sample text not null
);

comment on table mdm.aa_job_violation is 'The latest violation that maintenance found of each invariant. v_job_health shows it for a day; mdm.check_job_invariants() checks the current state.';
comment on column mdm.aa_job_violation.name is 'The invariant.';
comment on column mdm.aa_job_violation.found_at is 'When it was last found to be broken.';
comment on column mdm.aa_job_violation.violations is 'Number of violations among the jobs that were checked.';
comment on column mdm.aa_job_violation.sample is 'IDs of up to ten affected jobs.';

-- What the migrator loaded last, so that it can say what an upgrade changes. Nobody else reads it.
create table if not exists mdm.aa_schema_object (
  path text not null primary key,
  sha256 text not null,
  loaded_at timestamptz not null default clock_timestamp()
);

comment on table mdm.aa_schema_object is 'Checksums of the repeatable files that `jobrunner migrate` last loaded.';
comment on column mdm.aa_schema_object.path is 'File path, relative to sql/.';
comment on column mdm.aa_schema_object.sha256 is 'Hash of its text, in hex.';
comment on column mdm.aa_schema_object.loaded_at is 'When this text was loaded for the first time.';

$migration$);
