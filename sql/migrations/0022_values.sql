-- Named values that outlive a job, and expire.
call pg_temp.migrate('0022_values', $migration$
-- No policy: the functions of sql/values apply the login's tenants themselves.
create table mdm.aa_job_value (
  name text primary key,
  tenant_id uuid,
  value bytea,
  is_final boolean not null default false,
  parts int not null default 0,
  expires_at timestamptz)
with (autovacuum_vacuum_scale_factor = 0.05);

create index ix_aa_job_value_expiry on mdm.aa_job_value (expires_at) where expires_at is not null;

create table mdm.aa_job_value_part (
  name text not null references mdm.aa_job_value on delete cascade,
  part text not null,
  place int,
  value bytea not null,
  primary key (name, part));

comment on table mdm.aa_job_value is 'Named values that jobs and producers share, such as the results of tasks.';
comment on column mdm.aa_job_value.name is 'Identifies the value.';
comment on column mdm.aa_job_value.tenant_id is 'The tenant that it belongs to, if any.';
comment on column mdm.aa_job_value.value is 'Its content; NULL if it has only parts.';
comment on column mdm.aa_job_value.is_final is 'Whether it can no longer be replaced.';
comment on column mdm.aa_job_value.parts is 'The number of its rows in aa_job_value_part.';
comment on column mdm.aa_job_value.expires_at is 'When it ceases to exist; NULL = never.';
comment on index mdm.ix_aa_job_value_expiry is 'Finds expired values for maintenance.';
comment on table mdm.aa_job_value_part is 'What several jobs have contributed to one value.';
comment on column mdm.aa_job_value_part.name is 'The value.';
comment on column mdm.aa_job_value_part.part is 'Identifies the part within the value.';
comment on column mdm.aa_job_value_part.place is 'Orders the parts; NULL = last.';
comment on column mdm.aa_job_value_part.value is 'Its content.';
$migration$);
