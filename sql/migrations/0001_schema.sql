-- The record of applied migrations.
call pg_temp.migrate('0001_schema', $migration$

create table mdm.aa_schema_migration (
  id text primary key,
  sha256 text not null,
  applied_at timestamptz not null default clock_timestamp()
);

comment on table mdm.aa_schema_migration is 'Migrations applied to this database, by psql or by `jobrunner migrate`.';
comment on column mdm.aa_schema_migration.id is 'File name without the extension.';
comment on column mdm.aa_schema_migration.sha256 is 'Checksum of its statements. An upgrade stops if the file no longer matches.';
comment on column mdm.aa_schema_migration.applied_at is 'When it was applied.';

$migration$);
