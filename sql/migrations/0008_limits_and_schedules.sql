-- Lock keys, limits, fair scheduling, schedules, steps, batches and counts per minute.
call pg_temp.migrate('0008_limits_and_schedules', $migration$

-- Comments need this lock. It interrupts autovacuum and blocks no client.
call pg_temp.lock_table('mdm.aa_job', 'share update exclusive');

-- Jobs that run one after the other, or only so many at once. One that has to wait is put aside: its available_at is infinity, where no claim
-- looks, and due_at keeps the time. The columns are added once: an ALTER waits for everybody, also where there is nothing to do.
do $$
begin
  if not exists (select from pg_catalog.pg_attribute a where a.attrelid = 'mdm.aa_job'::regclass and a.attname = 'due_at') then
    call pg_temp.lock_table('mdm.aa_job');
    alter table mdm.aa_job add column lock_key text, add column limited_by text, add column due_at timestamptz;
  end if;
end
$$;

comment on column mdm.aa_job.lock_key is 'Jobs with the same tenant and lock key run one at a time, across kinds; 1 to 255 bytes.';
comment on column mdm.aa_job.limited_by is 'The limit that it is waiting for, or that its last claim counted against.';
comment on column mdm.aa_job.due_at is 'The original available_at while it waits for a lock key or limit; otherwise NULL.';

-- Tenants that take turns.
do $$
begin
  if not exists (select from pg_catalog.pg_attribute a where a.attrelid = 'mdm.aa_job'::regclass and a.attname = 'turn_of') then
    call pg_temp.lock_table('mdm.aa_job');
    alter table mdm.aa_job add column turn_of uuid;
  end if;
end
$$;

comment on column mdm.aa_job.turn_of is 'Its tenant for fair scheduling (ffffffff-... without one). NULL if the kind was not fair at enqueue.';

-- What decides who runs next; only jobs that have a lock key, wait for a limit or take turns are in these.
do $$
begin
  if to_regclass('mdm.ix_aa_job_turn') is not null then
    return;
  end if;

  -- Lock keys: who runs with one, and who is next in each kind.
  create index ix_aa_job_lock_key on mdm.aa_job (
      lock_key, coalesce(tenant_id, '00000000-0000-0000-0000-000000000000'), claimed_at, job_kind, priority, coalesce(due_at, available_at), id)
    where lock_key is not null and completed_at is null;

  -- Limits: who waits for one, in the order of the claim.
  create index ix_aa_job_waiting on mdm.aa_job (limited_by, priority, due_at, id)
    where due_at is not null and claimed_at is null and completed_at is null;

  -- Turns: the tenants that have jobs in a lane, one probe for each.
  create index ix_aa_job_turn on mdm.aa_job (job_kind, priority, turn_of, available_at, id)
    where status = 'pending' and turn_of is not null;
end
$$;

comment on index mdm.ix_aa_job_lock_key is 'Finds the running and the next job of a lock key.';
comment on index mdm.ix_aa_job_waiting is 'Finds the jobs that are waiting for a lock key or concurrency limit.';
comment on index mdm.ix_aa_job_turn is 'Serves claim_job of fair kinds.';

-- How many jobs ended in each minute of the last week: what happened last night, without another system. Written by the upkeep.
create table if not exists mdm.aa_job_minute (
  minute timestamptz not null,
  job_kind text not null,
  done int not null,
  dead int not null,
  primary key (minute, job_kind)
);

comment on table mdm.aa_job_minute is 'Statistics per minute and kind, kept for a week. Idle minutes have no row. Read them with mdm.job_stats.';
comment on column mdm.aa_job_minute.minute is 'Start of the minute.';
comment on column mdm.aa_job_minute.job_kind is 'The kind.';
comment on column mdm.aa_job_minute.done is 'Jobs that succeeded.';
comment on column mdm.aa_job_minute.dead is 'Jobs that entered the dead letter queue.';

-- Rows that are only ever locked, one for each lock key or limit of jobs, by its hash: see mdm._lock_limit.
create table if not exists mdm.aa_job_lock (
  lock_no int primary key
);

comment on table mdm.aa_job_lock is 'Rows 0 to 1023, locked while a lock key or limit is checked. They never change.';
comment on column mdm.aa_job_lock.lock_no is 'Hash of the lock key or limit.';

-- Two limits that share a row wait for each other for a moment; that is all.
insert into mdm.aa_job_lock (lock_no)
select n
from generate_series(0, 1023) n
on conflict do nothing;

-- Schedules are rows: set, changed and dropped while everything runs.
create table if not exists mdm.aa_job_schedule (
  id bigint generated always as identity primary key,
  tenant_id uuid,
  name text not null,
  job_kind text not null,
  payload jsonb not null,
  cron text not null,
  timezone text not null,
  missed text not null,
  next_at timestamptz not null,
  due_at timestamptz not null,
  last_at timestamptz,
  last_job_id bigint,
  problem text,
  constraint uq_aa_job_schedule_name unique nulls not distinct (tenant_id, name)
);

do $$
begin
  if to_regclass('mdm.ix_aa_job_schedule_due') is not null then
    return;
  end if;
  create index ix_aa_job_schedule_due on mdm.aa_job_schedule (due_at);
  -- a login that is bound to tenants has theirs only, as in mdm.aa_job
  alter table mdm.aa_job_schedule enable row level security;
  alter table mdm.aa_job_schedule force row level security;
  create policy aa_job_schedule_tenant on mdm.aa_job_schedule
    using (coalesce(coalesce(tenant_id, '00000000-0000-0000-0000-000000000000') = any ((select nullif(array(
      select pt.tenant_id
      from mdm.aa_principal_tenant pt
      where pt.principal_id = any (coalesce(
        nullif(array(select p.id from mdm.aa_principal p where p.role_name = session_user), '{}'),
        array(select p.id from mdm.aa_principal p where p.name = 'unknown')))), '{}'))::uuid[]), true));
end
$$;

comment on table mdm.aa_job_schedule is 'Recurring jobs. Change them with mdm.set_schedule and read them in mdm.v_job_schedule.';
comment on column mdm.aa_job_schedule.id is 'Schedule ID.';
comment on column mdm.aa_job_schedule.tenant_id is 'Tenant of its jobs, or NULL if they have none.';
comment on column mdm.aa_job_schedule.name is 'Its name, unique for the tenant.';
comment on column mdm.aa_job_schedule.job_kind is 'Kind of its jobs.';
comment on column mdm.aa_job_schedule.payload is 'Payload of its jobs.';
comment on column mdm.aa_job_schedule.cron is 'Minute, hour, day of the month, month and weekday.';
comment on column mdm.aa_job_schedule.timezone is 'Time zone of the cron expression.';
comment on column mdm.aa_job_schedule.missed is 'Which runs missed during downtime are enqueued: once = the latest, all, skip = none.';
comment on column mdm.aa_job_schedule.next_at is 'Next scheduled time.';
comment on column mdm.aa_job_schedule.due_at is 'When the next job will be enqueued: next_at, or the retry time after an error.';
comment on column mdm.aa_job_schedule.last_at is 'Scheduled time of the last job.';
comment on column mdm.aa_job_schedule.last_job_id is 'ID of the last job.';
comment on column mdm.aa_job_schedule.problem is 'Why the next job could not be enqueued, or NULL.';

-- What a job has come to: its steps, its progress, its result, and the attempts that failed. Deleted with the job; no foreign key, as everywhere.
create table if not exists mdm.aa_job_step (
  job_id bigint not null,
  name text not null,
  value jsonb not null,
  saved_at timestamptz not null default clock_timestamp(),
  primary key (job_id, name)
);

comment on table mdm.aa_job_step is 'Saved steps, progress, results and failed attempts of jobs. Read them with mdm.get_job.';
comment on column mdm.aa_job_step.job_id is 'Job ID.';
comment on column mdm.aa_job_step.name is 'Name of the step; or progress, result, traceback, or attempt with the lease number of a failed attempt.';
comment on column mdm.aa_job_step.value is 'The saved value.';
comment on column mdm.aa_job_step.saved_at is 'When it was saved.';

-- Batches whose jobs have not all ended. The row goes when the closing job may start; no job ever writes it.
create table if not exists mdm.aa_job_batch (
  job_id bigint primary key,
  member_ids bigint[] not null,
  waits_for bigint not null
);

comment on table mdm.aa_job_batch is 'Open batches (mdm.enqueue_batch).';
comment on column mdm.aa_job_batch.job_id is 'The callback job, which waits until the batch closes.';
comment on column mdm.aa_job_batch.member_ids is 'The jobs of the batch.';
comment on column mdm.aa_job_batch.waits_for is 'A member that was unfinished at the last check. The others are not checked until it finishes.';

$migration$);
