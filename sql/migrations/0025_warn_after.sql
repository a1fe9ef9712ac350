-- The kind setting warn_after, what operators see of a kind's handler, and the row of an incident.
call pg_temp.migrate('0025_warn_after', $migration$
call pg_temp.lock_table('mdm.aa_job_kind');
alter table mdm.aa_job_kind
  add column warn_after interval default '15 minutes'
    constraint aa_job_kind_warn_after_check
    check (warn_after between interval '1 second' and interval '876000 hours'),
  add column queue text,
  add column bulk_size int;

comment on column mdm.aa_job_kind.warn_after is 'A due job that waits this long raises a warning; NULL = never.';
comment on column mdm.aa_job_kind.queue is 'The queue of its handler, for display; NULL = unknown.';
comment on column mdm.aa_job_kind.bulk_size is 'Jobs per call of its bulk handler, for display; NULL = not bulk.';

create type mdm._incident as (
  job_kind text,
  name text,
  tenant_id uuid,
  amount bigint,
  value text,
  warning text,
  summary text,
  since timestamptz,
  job_id bigint,
  cause text,
  is_critical boolean);

comment on type mdm._incident is 'A row of mdm.job_incidents. Private.';
$migration$);
