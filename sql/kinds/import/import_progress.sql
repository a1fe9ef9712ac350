-- For clients that wait for an import.
create or replace function mdm.import_progress(p_import_id uuid)
returns table (status text, rows_imported int, rows_rejected int, error text)
language sql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select i.status::text, i.rows_imported, i.rows_rejected, i.error
  from mdm.aa_import i
  where i.id = p_import_id;
$$;

comment on function mdm.import_progress(uuid) is
  'Returns the status and counts of an import. Uses the caller''s table privileges.';
