-- For clients that export rejected rows, so that someone can correct them.
create or replace function mdm.import_rejected_rows(p_import_id uuid)
returns table (row_no int, error text, entity_key text, attributes jsonb)
language sql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
  select mdm._require_import_access();

  -- Empty if the login is bound to other tenants.
  with visible as materialized (
    select l.status
    from mdm.list_imports(p_import_id => p_import_id) l
    where l.import_id = p_import_id
  )
  select x.row_no, x.error, r.entity_key, r.attributes
  from (
    select j.row_no, j.error
    from mdm.import_rejects(p_import_id) j
    where (select v.status from visible v) <> 'uploading'
    union all
    select c.row_no, c.error
    from mdm.check_import(p_import_id) c
    where (select v.status from visible v) = 'uploading') x
  cross join lateral (
    select r.entity_key, r.attributes
    from mdm.aa_import_row r
    where r.import_id = p_import_id
      and r.row_no = x.row_no
    offset 0) r
  -- Importing a row that lost to a later one would undo that one.
  where coalesce(x.error, '') !~ '^row [0-9]+ has the same entity_key$'
  order by x.row_no;
$$;

comment on function mdm.import_rejected_rows(uuid) is
  'Returns the rejected rows of an import with their values, except those that lost to a later row with the same key. '
  'For an uploading import, it returns those of a dry run. Errors: MJ007 the caller lacks SELECT on aa_import_row.';
