-- A dry run that summarises what an import would change.
create or replace function mdm.preview_import(p_import_id uuid)
returns jsonb
language sql
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  select mdm._require_import_access();

  with tried as materialized (
    select t.row_no, t.error, t.report
    from mdm._try_import(p_import_id) t
  )
  select t.report || jsonb_build_object('first_rejects', to_jsonb(array(
    select jsonb_build_object('row', r.row_no, 'error', r.error)
    from tried r
    where r.row_no is not null
    order by r.row_no
    limit 10)))
  from tried t
  where t.row_no is null;
$$;

comment on function mdm.preview_import(uuid) is
  'Returns the report that an uploading import would get now, with its first ten rejected rows in first_rejects, and '
  'changes nothing. Constraints and triggers on ddm_entity are not tried. Errors: MJ005 no such upload, or a value '
  'of an unknown data type; MJ007 the caller lacks SELECT on aa_import_row.';
