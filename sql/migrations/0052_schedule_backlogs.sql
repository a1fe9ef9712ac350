-- Thousands of schedules that are due at once neither hold up frequent ones nor count as downtime.
call pg_temp.migrate('0052_schedule_backlogs', $migration$
call pg_temp.lock_table('mdm.aa_job_schedule');
-- The predicate is that of mdm._is_frequent.
-- squawk-ignore require-concurrent-index-creation
create index ix_aa_job_schedule_frequent on mdm.aa_job_schedule (due_at)
  where cron !~ '^([0-9]+ +[0-9]+ |@(daily|weekly|monthly|yearly))';

create table mdm.aa_job_schedule_backlog (
  seen_at timestamptz not null,
  id uuid not null default gen_random_uuid(),
  began_at timestamptz not null,
  tenant_ids uuid[],
  primary key (seen_at, id));

comment on index mdm.ix_aa_job_schedule_frequent is 'Finds the due schedules that may run more than once a day.';
comment on table mdm.aa_job_schedule_backlog is
  'Has a row while workers are busy with more due schedules than one call can fire. That time is not downtime.';
comment on column mdm.aa_job_schedule_backlog.seen_at is 'When a worker was last at it, to within ten seconds.';
comment on column mdm.aa_job_schedule_backlog.id is 'Tells apart the rows of concurrent workers.';
comment on column mdm.aa_job_schedule_backlog.began_at is 'When the first call ran out of time.';
comment on column mdm.aa_job_schedule_backlog.tenant_ids is 'The binding of the worker''s login; NULL = all tenants.';
$migration$);
