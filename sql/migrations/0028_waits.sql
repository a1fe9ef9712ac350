-- Jobs that wait for other jobs, for signals or for time. setup/compat/move_batches.sql moves stored batches here.
call pg_temp.migrate('0028_waits', $migration$
-- No policies: the functions reach these rows through jobs that the login can see, or apply its tenants themselves.
create table mdm.aa_job_wait (
  job_id bigint not null,
  wait_no int not null,
  name text,
  state text not null,
  size int not null,
  depth int not null default 0,
  watched_place int,
  opened_at timestamptz not null default clock_timestamp(),
  deadline timestamptz,
  closed_at timestamptz,
  outcomes jsonb,
  primary key (job_id, wait_no),
  constraint aa_job_wait_name_check check ((wait_no = 0) = (name is null)),
  constraint aa_job_wait_state_check check (
    state in ('open', 'closed', 'reset') and (state = 'closed') = (closed_at is not null)))
with (autovacuum_vacuum_scale_factor = 0.05);

create unique index uq_aa_job_wait_open on mdm.aa_job_wait (job_id) where state = 'open';

create table mdm.aa_job_wait_item (
  job_id bigint not null,
  wait_no int not null,
  place int not null,
  tenant_id uuid,
  child_id bigint,
  signal text,
  outcome jsonb,
  ended_at timestamptz,
  primary key (job_id, wait_no, place))
with (autovacuum_vacuum_scale_factor = 0.05);

create index ix_aa_job_wait_item_child on mdm.aa_job_wait_item (child_id) where child_id is not null;
create index ix_aa_job_wait_item_signal on mdm.aa_job_wait_item (signal, tenant_id) where signal is not null;

create table mdm.aa_job_wait_event (
  due_at timestamptz not null default clock_timestamp(),
  id bigint generated always as identity,
  tenant_id uuid,
  waiter_id bigint,
  child_id bigint,
  signal text,
  primary key (due_at, id),
  constraint aa_job_wait_event_subject_check check (num_nonnulls(waiter_id, child_id, signal) = 1))
with (autovacuum_vacuum_scale_factor = 0.01);

create table mdm.aa_job_wait_pass (
  login text primary key,
  after_id bigint,
  paused_until timestamptz);

create table mdm.aa_job_signal (
  id bigint generated always as identity primary key,
  key text not null,
  tenant_id uuid,
  value jsonb not null,
  sent_at timestamptz not null default clock_timestamp(),
  expires_at timestamptz not null,
  constraint uq_aa_job_signal_key unique nulls not distinct (key, tenant_id));

create index ix_aa_job_signal_expiry on mdm.aa_job_signal (expires_at);

comment on table mdm.aa_job_wait is
  'The waits of workflows, and batches, which are waits of their callbacks. Changing one needs the lock on its job.';
comment on column mdm.aa_job_wait.job_id is 'The job that waits.';
comment on column mdm.aa_job_wait.wait_no is 'Counts the waits of the job from 1. A batch has 0.';
comment on column mdm.aa_job_wait.name is 'The name that the handler gave it; NULL for a batch.';
comment on column mdm.aa_job_wait.state is
  'open, closed, or reset: the job was cancelled or replayed, and its handler has to open the wait again.';
comment on column mdm.aa_job_wait.size is 'The number of jobs and signals that it waits for.';
comment on column mdm.aa_job_wait.depth is 'The number of workflows above the job.';
comment on column mdm.aa_job_wait.watched_place is
  'An item that was unfinished at the last check. The others are not checked until it ends.';
comment on column mdm.aa_job_wait.opened_at is 'When the job began to wait.';
comment on column mdm.aa_job_wait.deadline is 'The end of its timeout or sleep; NULL = none.';
comment on column mdm.aa_job_wait.closed_at is 'When it ended.';
comment on column mdm.aa_job_wait.outcomes is 'What wait_for_jobs returns once it has ended.';
comment on index mdm.uq_aa_job_wait_open is 'Finds the open wait of a job, of which there is at most one.';
comment on table mdm.aa_job_wait_item is 'What a wait is for: a job, a signal or, with neither, its deadline.';
comment on column mdm.aa_job_wait_item.job_id is 'The job that waits.';
comment on column mdm.aa_job_wait_item.wait_no is 'Its wait.';
comment on column mdm.aa_job_wait_item.place is 'The position in the wait, from 1.';
comment on column mdm.aa_job_wait_item.tenant_id is 'The tenant of the job that waits.';
comment on column mdm.aa_job_wait_item.child_id is 'The awaited job.';
comment on column mdm.aa_job_wait_item.signal is 'The key of the awaited signal.';
comment on column mdm.aa_job_wait_item.outcome is 'Its outcome, copied here before the job or signal was deleted.';
comment on column mdm.aa_job_wait_item.ended_at is 'When that job ended, or that signal was sent.';
comment on index mdm.ix_aa_job_wait_item_child is 'Finds the jobs that wait for a job.';
comment on index mdm.ix_aa_job_wait_item_signal is 'Finds the jobs that wait for a signal.';
comment on table mdm.aa_job_wait_event is
  'Reasons for resolve_waits to check a wait. They only save it from checking all of them.';
comment on column mdm.aa_job_wait_event.due_at is 'When to check.';
comment on column mdm.aa_job_wait_event.id is 'Tells events of the same time apart.';
comment on column mdm.aa_job_wait_event.tenant_id is 'A tenant-bound login takes only the events of its tenants.';
comment on column mdm.aa_job_wait_event.waiter_id is 'Check the open wait of this job.';
comment on column mdm.aa_job_wait_event.child_id is 'Check the waits for this job, once it is not running.';
comment on column mdm.aa_job_wait_event.signal is 'Check the waits for the signal with this key.';
comment on table mdm.aa_job_wait_pass is 'How far maintenance has rechecked the open waits, if there are many.';
comment on column mdm.aa_job_wait_pass.login is 'Each login has its own pass, because it may see only some tenants.';
comment on column mdm.aa_job_wait_pass.after_id is 'The last job that was rechecked; NULL = the pass is complete.';
comment on column mdm.aa_job_wait_pass.paused_until is 'The earliest start of the next pass.';
comment on table mdm.aa_job_signal is 'The signals that have been sent.';
comment on column mdm.aa_job_signal.id is 'Identifies the signal in the audit log.';
comment on column mdm.aa_job_signal.key is 'What jobs wait for. It is unique for a tenant.';
comment on column mdm.aa_job_signal.tenant_id is 'The tenant whose jobs get it; NULL = jobs without one.';
comment on column mdm.aa_job_signal.value is 'What the wait returns.';
comment on column mdm.aa_job_signal.sent_at is 'When it was sent.';
comment on column mdm.aa_job_signal.expires_at is 'When maintenance may delete it.';
comment on index mdm.ix_aa_job_signal_expiry is 'Finds expired signals for maintenance.';
$migration$);
