-- The kind settings expires_after and on_death, the expiry of single jobs, and reactions that were refused.
call pg_temp.migrate('0027_expiry', $migration$
call pg_temp.lock_table('mdm.aa_job_kind');
alter table mdm.aa_job_kind
  add column expires_after interval
    constraint aa_job_kind_expires_after_check
    check (expires_after > interval '0' and expires_after <= interval '876000 hours'),
  add column on_death text
    constraint aa_job_kind_on_death_check
    check (on_death ~ '^[A-Za-z_][A-Za-z0-9_.:-]{0,199}$');

comment on column mdm.aa_job_kind.expires_after is
  'A job that has not started this long after its due time is cancelled; NULL = never.';
comment on column mdm.aa_job_kind.on_death is 'The kind of the job that is enqueued when a job dies or expires.';

-- No policy: only the engine's functions read it, and they reach it through aa_job.
create table mdm.aa_job_expiry (
  job_id bigint primary key,
  expires_after interval,
  first_due_at timestamptz,
  check_at timestamptz)
with (autovacuum_vacuum_scale_factor = 0.05);

create index ix_aa_job_expiry_check on mdm.aa_job_expiry (check_at) where check_at is not null;

comment on table mdm.aa_job_expiry is
  'The jobs that were enqueued with an expiry of their own, or postponed before they started.';
comment on column mdm.aa_job_expiry.job_id is 'Job ID.';
comment on column mdm.aa_job_expiry.expires_after is 'Takes the place of its kind''s expires_after, unless NULL.';
comment on column mdm.aa_job_expiry.first_due_at is
  'The due time before a worker postponed the job without starting it; NULL = not postponed.';
comment on column mdm.aa_job_expiry.check_at is
  'When maintenance looks at the job next; NULL = it has started or ended. Claims do not rely on it.';
comment on index mdm.ix_aa_job_expiry_check is 'Finds the jobs that may have expired.';

-- No policy, for the same reason.
create table mdm.aa_job_refused_reaction (
  job_id bigint primary key,
  job_kind text not null,
  cause text not null,
  refusal text not null,
  refused_at timestamptz not null);

create index ix_aa_job_refused_reaction_kind on mdm.aa_job_refused_reaction (job_kind, refused_at);

comment on table mdm.aa_job_refused_reaction is
  'The dead and expired jobs whose on_death job could not be enqueued yet. Usually empty.';
comment on column mdm.aa_job_refused_reaction.job_id is 'ID of the dead job.';
comment on column mdm.aa_job_refused_reaction.job_kind is 'Kind of the dead job.';
comment on column mdm.aa_job_refused_reaction.cause is 'How it died: error, crash or expired.';
comment on column mdm.aa_job_refused_reaction.refusal is 'The error of the last try.';
comment on column mdm.aa_job_refused_reaction.refused_at is 'The time of the last try.';
comment on index mdm.ix_aa_job_refused_reaction_kind is 'Finds the reactions of a kind that are next to be tried.';

alter type mdm._claim_lane add attribute has_expiry boolean;
$migration$);
