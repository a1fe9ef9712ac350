-- For clients that report the result of an import.
create or replace function mdm.import_rejects(p_import_id uuid)
returns table (row_no int, error text)
language sql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select r.row_no, r.error
  from mdm.aa_import_row r
  where r.import_id = p_import_id
    and r.status = 'rejected'
  order by r.row_no;
$$;

comment on function mdm.import_rejects(uuid) is
  'Lists the rejected rows of an import in order, with their reasons. Uses the caller''s table privileges.';
