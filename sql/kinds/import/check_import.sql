-- A dry run that lists every rejected row. mdm.preview_import gives the summary.
create or replace function mdm.check_import(p_import_id uuid)
returns table (row_no int, error text)
language sql
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  select t.row_no, t.error
  from mdm._try_import(p_import_id) t
  where t.row_no is not null
  order by t.row_no;
$$;

comment on function mdm.check_import(uuid) is
  'Lists the rows of an uploading import that bulk_import would reject, and changes nothing. Constraints and triggers '
  'on ddm_entity are not tried. Errors: MJ005 no such upload, or a value of an unknown data type.';
