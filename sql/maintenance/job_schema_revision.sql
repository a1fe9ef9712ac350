-- The number comes from setup/revision.sql, because the installer needs it before it may replace any function.
do $do$
begin
  execute format($function$
create or replace function mdm.job_schema_revision()
returns int
language sql
immutable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select %s;
$$;
  $function$, current_setting('mdm.schema_revision')::int);
end
$do$;

comment on function mdm.job_schema_revision() is
  'Revision of the schema. It rises with each release that changes the SQL. A runner needs the revision of its own '
  'release or a later one.';
