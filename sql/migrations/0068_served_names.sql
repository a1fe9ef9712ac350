-- Records the name under which runners serve the database, so that a copy under another name can be noticed.
call pg_temp.migrate('0068_served_names', $migration$
-- The table outlives `pg_restore --clean` with the dump of an earlier release.
create table if not exists mdm.aa_job_served_name (
  id uuid primary key default gen_random_uuid(),
  database_name text not null
);

comment on table mdm.aa_job_served_name is
  'The name that this database had when a runner first registered. Under any other name, claims are refused.';
comment on column mdm.aa_job_served_name.id is
  'A random ID. The name is not the key, so that runners which start together do not wait for each other.';
comment on column mdm.aa_job_served_name.database_name is 'What current_database() returned.';
$migration$);
