-- The token buckets behind max_rate and max_rate_per_tenant.
call pg_temp.migrate('0021_buckets', $migration$
-- No policy: a kind's bucket is shared by all tenants, and only the engine's functions read this table.
create table mdm.aa_job_bucket (
  name text not null,
  id bigint generated always as identity,
  job_kind text not null,
  tenant_id uuid,
  spare int not null,
  tokens double precision not null,
  tokens_at timestamptz not null,
  wake_at timestamptz,
  primary key (name, id))
with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, vacuum_truncate = false);

create index ix_aa_job_bucket_wake on mdm.aa_job_bucket (job_kind, wake_at) where wake_at is not null;

comment on table mdm.aa_job_bucket is
  'Token buckets of max_rate and max_rate_per_tenant. The newest row of a name counts; without a row a bucket is full.';
comment on column mdm.aa_job_bucket.name is 'The limit of a kind, or of a tenant in a kind, as in aa_job.limited_by.';
comment on column mdm.aa_job_bucket.id is 'Orders the rows of a name.';
comment on column mdm.aa_job_bucket.job_kind is 'The kind.';
comment on column mdm.aa_job_bucket.tenant_id is 'The tenant; NULL for the whole kind, and for jobs without a tenant.';
comment on column mdm.aa_job_bucket.spare is 'The tokens that the last claim could have taken, and left.';
comment on column mdm.aa_job_bucket.tokens is 'The content of the bucket at tokens_at.';
comment on column mdm.aa_job_bucket.tokens_at is 'The time by which the jobs of the last claim start.';
comment on column mdm.aa_job_bucket.wake_at is 'When a claim should wake the tenant''s parked jobs; NULL = no need.';
comment on index mdm.ix_aa_job_bucket_wake is 'Finds the tenants whose parked jobs get a token next.';
$migration$);
