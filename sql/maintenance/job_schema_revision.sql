-- Raise it together with SCHEMA_REVISION in Python and the constant in setup/refuse_downgrade.sql.
create or replace function mdm.job_schema_revision()
returns int
language sql
immutable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select 5;
$$;

comment on function mdm.job_schema_revision() is
  'Revision of the schema. It rises with each release that changes the SQL. A runner needs the revision of its own '
  'release or a later one.';
