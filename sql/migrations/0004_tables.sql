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

comment on table mdm.aa_job_kind is 'Registry of job kinds with every per-kind setting (D14). Change it with mdm.set_job_kind; kinds are disabled, never deleted.';
comment on column mdm.aa_job_kind.job_kind is 'Name of the kind, for instance cleanup_jobs (S2).';
comment on column mdm.aa_job_kind.description is 'What a job of this kind does, for people.';
comment on column mdm.aa_job_kind.base_delay is 'Backoff after the first failed attempt (S6).';
comment on column mdm.aa_job_kind.max_delay is 'Cap of the backoff, also of p_retry_after (S6, D8).';
comment on column mdm.aa_job_kind.jitter is 'Fraction of the delay that is added at random, 0 to 1 (D8).';
comment on column mdm.aa_job_kind.max_attempts is 'Claims that count before a job is dead (S5.3); a job can carry its own.';
comment on column mdm.aa_job_kind.priority is 'Default priority, the smaller goes first (S4.1).';
comment on column mdm.aa_job_kind.stale_ttl is 'Without a heartbeat for this long a running job is taken from its worker (S8, D5); at least 15 seconds.';
comment on column mdm.aa_job_kind.handler_timeout is 'Longest run of a handler, NULL = no limit; independent of stale_ttl (D5).';
comment on column mdm.aa_job_kind.retention_done is 'How long done jobs are kept, NULL or negative = for ever (D22).';
comment on column mdm.aa_job_kind.retention_dlq is 'How long dead jobs are kept, NULL or negative = for ever (D22).';
comment on column mdm.aa_job_kind.retention_failed is 'How long stopped jobs are kept, NULL or negative = for ever (D22).';
comment on column mdm.aa_job_kind.audit_level is 'full, or exceptions: no job_enqueued and no job_done rows (D15).';
comment on column mdm.aa_job_kind.tenant_required is 'Whether a job of this kind must name a tenant (D14).';
comment on column mdm.aa_job_kind.redact is 'Payload keys whose values are hidden in views and audit snapshots, at any depth and in upper or lower case.';
comment on column mdm.aa_job_kind.paused_until is 'Not claimed before this time; infinity = until resumed, NULL = not paused.';
comment on column mdm.aa_job_kind.paused_reason is 'Why it is paused, for people.';
comment on column mdm.aa_job_kind.enabled is 'false: enqueue answers MJ003, what is queued is still worked off (D14).';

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
comment on table mdm.aa_job is 'Jobs of the platform (S1): mandatory asynchronous work. Enqueue with mdm.enqueue_job, never by insert.';
comment on column mdm.aa_job.id is 'The job.';
comment on column mdm.aa_job.tenant_id is 'Tenant that the job works for, NULL = a job of the platform itself (D1).';
comment on column mdm.aa_job.job_kind is 'What is to be done (S2); a name out of mdm.aa_job_kind.';
comment on column mdm.aa_job.status is 'Where it stands in its life cycle (S5).';
comment on column mdm.aa_job.priority is 'The smaller goes first (S4.1).';
comment on column mdm.aa_job.available_at is 'Not claimed before this time (S4.1, S5.2).';
comment on column mdm.aa_job.payload is 'Arguments of the work, a JSON object.';
comment on column mdm.aa_job.context is 'traceparent and the like: carried, never interpreted.';
comment on column mdm.aa_job.attempts is 'Claims that count (S4.1, D4): releases give theirs back, recoveries do not add one (S8.3).';
comment on column mdm.aa_job.max_attempts is 'Attempts after which a failure is final (S5.3).';
comment on column mdm.aa_job.idempotency_key is 'Key of the producer, unique per tenant and kind while the row lives (S10.1, D6); 1 to 255 bytes.';
comment on column mdm.aa_job.key_no is 'Generation of the key: an update that meets a job which is not pending makes the next one (D6).';
comment on column mdm.aa_job.lease_no is 'Random number of the claim; whoever shows it may end the claim (D2). NULL after recovery and replay.';
comment on column mdm.aa_job.claimed_by is 'worker_id of the last claim, <host>/<pid>/<uuid> (S3.2); NULL while pending.';
comment on column mdm.aa_job.claimed_at is 'Time of the last claim; NULL while pending.';
comment on column mdm.aa_job.heartbeat_at is 'Last sign of life of the worker (D5); NULL before the first.';
comment on column mdm.aa_job.claimed_together is 'How many rows the last claim call took; 2 also when another job of its process went silent at the same time (D3).';
comment on column mdm.aa_job.run_alone is 'Claimed and run alone from now on, because it was one of several jobs whose worker died (D3).';
comment on column mdm.aa_job.releases is 'Times a worker gave it back without running it to an end (D4).';
comment on column mdm.aa_job.recoveries is 'Times it was taken from a dead worker (S8).';
comment on column mdm.aa_job.last_error is 'Text of the last failure or recovery, at most 8,192 bytes (S5.2, D9).';
comment on column mdm.aa_job.created_at is 'Time of the enqueue.';
comment on column mdm.aa_job.completed_at is 'Time of the end; set exactly in done, dlq and failed.';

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

comment on table mdm.aa_job_runner is 'Live runner processes (mdm.announce_runner). Tells enqueue whether a NOTIFY is wanted; says nothing about leases.';
comment on column mdm.aa_job_runner.runner_id is 'The process, <host>/<pid>/<uuid>.';
comment on column mdm.aa_job_runner.kinds is 'Kinds it serves.';
comment on column mdm.aa_job_runner.tenant_ids is 'Tenants it is restricted to, NULL = all (S3.3).';
comment on column mdm.aa_job_runner.hungry is 'Whether it waits for work: enqueue notifies only then.';
comment on column mdm.aa_job_runner.seen_at is 'Last announcement.';
comment on column mdm.aa_job_runner.expires_at is 'Counts as gone after this time.';

-- When each part of the upkeep last ran to its end (D17): who heals must be watched.
create table if not exists mdm.aa_job_upkeep (
  part text primary key,
  last_at timestamptz not null,
  last_jobs int not null,
  last_id bigint,
  next_at timestamptz
) with (fillfactor = 50);

comment on table mdm.aa_job_upkeep is 'When each part of the upkeep last ran to its end; v_job_health warns when one is overdue.';
comment on column mdm.aa_job_upkeep.part is 'recover, purge, invariants, or what a kind''s cleanup function noted with mdm.note_upkeep.';
comment on column mdm.aa_job_upkeep.last_at is 'End of its last run.';
comment on column mdm.aa_job_upkeep.last_jobs is 'Rows that it handled then; of invariants the violations that it found.';
comment on column mdm.aa_job_upkeep.last_id is 'Id of the job that the look at the invariants came to; NULL = it begins anew.';
comment on column mdm.aa_job_upkeep.next_at is 'No look at the invariants before this time.';

-- What the cleanup found to be wrong (S11, D17): a warning is gone with the session that it was given to.
create table if not exists mdm.aa_job_violation (
  name text primary key,
  found_at timestamptz not null,
  violations bigint not null,
  sample text not null
);

comment on table mdm.aa_job_violation is 'What the cleanup last found of each broken invariant; v_job_health shows it for a day. mdm.check_job_invariants() says what is wrong now.';
comment on column mdm.aa_job_violation.name is 'The invariant.';
comment on column mdm.aa_job_violation.found_at is 'When it was last found to be broken.';
comment on column mdm.aa_job_violation.violations is 'How many jobs of that slice broke it.';
comment on column mdm.aa_job_violation.sample is 'Ids of the first ten of them.';

-- What the migrator loaded last, so that it can say what an upgrade changes. Nobody else reads it.
create table if not exists mdm.aa_schema_object (
  path text not null primary key,
  sha256 text not null,
  loaded_at timestamptz not null default clock_timestamp()
);

comment on table mdm.aa_schema_object is 'The files that `jobrunner migrate` loads every time (sql/always.sql), as they were loaded last.';
comment on column mdm.aa_schema_object.path is 'The file below sql/.';
comment on column mdm.aa_schema_object.sha256 is 'Hash of its text, in hex.';
comment on column mdm.aa_schema_object.loaded_at is 'When this text was loaded for the first time.';

$migration$);
