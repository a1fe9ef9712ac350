-- The refusals of each job, from which a job that is refused repeatedly gets a delay of its own.
call pg_temp.migrate('0054_refusals', $migration$
-- No policy: only security definer functions read it, and they reach jobs through aa_job.
create table mdm.aa_job_refusal (
  job_id bigint primary key,
  job_kind text not null,
  tenant_id uuid,
  per_tenant boolean not null,
  refused_at timestamptz not null,
  progress text not null,
  refusals int not null,
  strikes int not null,
  began_cool_down boolean not null,
  cool_down_left interval not null,
  delayed_until timestamptz,
  stands_aside boolean not null,
  constraint aa_job_refusal_stands_aside_check check (delayed_until is not null or not stands_aside));

create index ix_aa_job_refusal_delay on mdm.aa_job_refusal (job_kind, delayed_until) where delayed_until is not null;
create index ix_aa_job_refusal_stands_aside on mdm.aa_job_refusal (delayed_until) where stands_aside;

comment on table mdm.aa_job_refusal is
  'The latest refusal of each job that has called start_cool_down. A snooze, a yield or a replay deletes it.';
comment on column mdm.aa_job_refusal.job_id is 'ID of the job.';
comment on column mdm.aa_job_refusal.job_kind is 'Kind of the job.';
comment on column mdm.aa_job_refusal.tenant_id is 'Tenant of the job.';
comment on column mdm.aa_job_refusal.per_tenant is 'Whether the cool-down covered only that tenant.';
comment on column mdm.aa_job_refusal.refused_at is 'When the job was refused.';
comment on column mdm.aa_job_refusal.progress is 'How far the job had come. When that changes, the counts start again.';
comment on column mdm.aa_job_refusal.refusals is 'How often it has been refused in a row.';
comment on column mdm.aa_job_refusal.strikes is 'How many of those refusals held up jobs that the provider accepts.';
comment on column mdm.aa_job_refusal.began_cool_down is 'False if a cool-down was in force already.';
comment on column mdm.aa_job_refusal.cool_down_left is 'The time from the refusal to the end of the cool-down.';
comment on column mdm.aa_job_refusal.delayed_until is 'The end of the job''s own delay; NULL = it got none.';
comment on column mdm.aa_job_refusal.stands_aside is 'Whether that delay ends as soon as another job gets through.';
comment on index mdm.ix_aa_job_refusal_delay is 'Finds the delayed jobs of a kind.';
comment on index mdm.ix_aa_job_refusal_stands_aside is 'Finds the jobs that wait for another job to get through.';
$migration$);
