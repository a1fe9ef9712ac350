-- For clients that export only the rows that are safe to import again.
create or replace function mdm.import_rejected_rows(p_import_id uuid)
returns table (row_no int, error text, entity_key text, attributes jsonb)
language sql
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  select r.row_no, r.error, r.entity_key, r.attributes
  from mdm.export_import_rejects(p_import_id) r
  where r.superseded_by is null
  order by r.row_no;
$$;

comment on function mdm.import_rejected_rows(uuid) is
  'Like mdm.export_import_rejects, without the superseded rows. Errors: MJ005 retention has deleted some of them, '
  'MJ007 the caller lacks SELECT on aa_import_row.';
