-- Floors, which let scans of aa_job skip the index entries that an old snapshot keeps.
call pg_temp.migrate('0023_floors', $migration$
create sequence mdm.aa_job_mark;
create sequence mdm.aa_job_mark_id;

comment on sequence mdm.aa_job_mark is
  'The time of the last survey, in milliseconds since 1970. A job that is written with an earlier time leaves a note.';
comment on sequence mdm.aa_job_mark_id is
  'The next job ID at the last survey. A job with a lock key that is inserted with a lower one leaves a note.';

create type mdm._horizon as (at timestamptz, id bigint, has_floors boolean, is_held boolean);
create type mdm._writer as (xid xid8, since timestamptz, since_id bigint);
create type mdm._floor as (
  job_kind text,
  priority int,
  times tstzmultirange,
  parked_times tstzmultirange,
  first_id bigint);
create type mdm._claim_lane as (
  job_kind text,
  tenant_id uuid,
  priority bigint,
  before_priority bigint,
  times tstzmultirange,
  is_floored boolean,
  starts_alone boolean,
  is_fair boolean,
  is_capped boolean,
  is_limited boolean,
  has_rate boolean);

comment on type mdm._horizon is
  'The time and job ID from which floors hide nothing; whether there are any; and whether an old snapshot is held, '
  'so that lock keys and tenants have them too. Private.';
comment on type mdm._writer is
  'A transaction that had written jobs during a survey, with the earliest time and ID that they can have. Private.';
comment on type mdm._floor is
  'times contains the due times of the pending jobs of a kind and priority, or claimed_at of the running jobs if '
  'priority is NULL. A kind has its parked jobs in parked_times instead. A lock key has no unfinished or dead job of '
  'the kind with an ID below first_id. Private.';
comment on type mdm._claim_lane is
  'The due jobs of one kind and priority, within times; of one tenant, unless tenant_id is NULL. When it is empty, the '
  'priorities below before_priority follow. starts_alone: its first job is marked run_alone. is_capped: the kind has '
  'max_running or max_rate. is_limited: it has a concurrency limit or max_rate_per_tenant. Private.';

-- The lock that surveys take turns on.
insert into mdm.aa_job_lock (lock_no) values (1024);
comment on table mdm.aa_job_lock is
  'Rows 0 to 1023 are locked while a lock key or limit is checked, and 1024 during a survey. They never change.';

-- No policies: floors serve all tenants, and only the engine's functions read these tables.
create table mdm.aa_job_survey (
  mark timestamptz primary key,
  mark_id bigint not null,
  horizon timestamptz not null,
  horizon_id bigint not null,
  writers mdm._writer[] not null,
  has_floors boolean not null,
  xid xid8 not null,
  taken_at timestamptz not null,
  next_at timestamptz not null,
  held_since timestamptz,
  held_until timestamptz,
  recheck_at timestamptz not null,
  recheck_before timestamptz)
with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, vacuum_truncate = false);

comment on table mdm.aa_job_survey is 'The last survey of the floors. The newest row counts; without one, no floor does.';
comment on column mdm.aa_job_survey.mark is 'The time that it announced in mdm.aa_job_mark.';
comment on column mdm.aa_job_survey.mark_id is 'The job ID that it announced in mdm.aa_job_mark_id.';
comment on column mdm.aa_job_survey.horizon is 'The mark of the survey before. No floor is later.';
comment on column mdm.aa_job_survey.horizon_id is 'The mark_id of the survey before. No floor is higher.';
comment on column mdm.aa_job_survey.writers is 'The open transactions that had written jobs.';
comment on column mdm.aa_job_survey.has_floors is 'Whether any floor exists. If not, claims need not look for one.';
comment on column mdm.aa_job_survey.xid is 'Its transaction. A snapshot that is older at the next survey counts as held.';
comment on column mdm.aa_job_survey.taken_at is 'When it was taken.';
comment on column mdm.aa_job_survey.next_at is 'The earliest time for the next survey.';
comment on column mdm.aa_job_survey.held_since is 'Since when an old snapshot has been held; NULL = none is.';
comment on column mdm.aa_job_survey.held_until is 'Until when it still counts as held, so that vacuum can catch up.';
comment on column mdm.aa_job_survey.recheck_at is 'When the search for jobs below their floors starts or continues.';
comment on column mdm.aa_job_survey.recheck_before is 'The time back to which that search has come; NULL = not begun.';

create table mdm.aa_job_floor (
  line text not null,
  horizon timestamptz not null,
  job_kind text,
  tenant_id uuid,
  lock_key text,
  turn_of uuid,
  floors mdm._floor[] not null)
with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, vacuum_truncate = false);

create index ix_aa_job_floor_line on mdm.aa_job_floor (line, horizon desc);
create index ix_aa_job_floor_horizon on mdm.aa_job_floor (horizon);
create index ix_aa_job_floor_turn on mdm.aa_job_floor (job_kind, turn_of, horizon desc) where turn_of is not null;

comment on table mdm.aa_job_floor is
  'Where the unfinished jobs of a busy kind, tenant or lock key are. Deleting all rows loses nothing.';
comment on column mdm.aa_job_floor.line is 'The kind, tenant or lock key, named as in aa_job.limited_by.';
comment on column mdm.aa_job_floor.horizon is 'The horizon of the survey that wrote the row.';
comment on column mdm.aa_job_floor.job_kind is 'The kind, unless the line is a lock key.';
comment on column mdm.aa_job_floor.tenant_id is 'The tenant, if the line is a tenant or a lock key.';
comment on column mdm.aa_job_floor.lock_key is 'The lock key, if the line is one.';
comment on column mdm.aa_job_floor.turn_of is 'The tenant''s turn, as in aa_job.turn_of, if the line is a tenant.';
comment on column mdm.aa_job_floor.floors is 'One for each busy kind and priority, in order, then one for running jobs.';
comment on index mdm.ix_aa_job_floor_line is 'Finds the floors of a line.';
comment on index mdm.ix_aa_job_floor_horizon is 'Finds the floors that a late commit affects, and expired ones.';
comment on index mdm.ix_aa_job_floor_turn is 'Finds the next tenant of a fair kind that has a floor.';

create table mdm.aa_job_floor_note (
  line text not null,
  mark timestamptz not null,
  job_kind text not null,
  priority int,
  times tstzrange not null,
  job_id bigint not null)
with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, vacuum_truncate = false);

create index ix_aa_job_floor_note_line on mdm.aa_job_floor_note (line, mark);
create index ix_aa_job_floor_note_mark on mdm.aa_job_floor_note (mark);

comment on table mdm.aa_job_floor_note is 'Jobs that may be below a floor. Each widens the floor until a survey has.';
comment on column mdm.aa_job_floor_note.line is 'The job''s kind, tenant or lock key, as in aa_job_floor.';
comment on column mdm.aa_job_floor_note.mark is 'The mark when the job was written.';
comment on column mdm.aa_job_floor_note.job_kind is 'The job''s kind.';
comment on column mdm.aa_job_floor_note.priority is 'The job''s priority; NULL if it is running.';
comment on column mdm.aa_job_floor_note.times is 'Contains its due time, or claimed_at if it is running.';
comment on column mdm.aa_job_floor_note.job_id is 'The job.';
comment on index mdm.ix_aa_job_floor_note_line is 'Finds the notes of a line.';
comment on index mdm.ix_aa_job_floor_note_mark is 'Finds the notes that a survey takes over.';
$migration$);
