-- For clients that export rejected rows, so that someone can correct them.
create or replace function mdm.export_import_rejects(p_import_id uuid)
returns table (row_no int, error text, entity_key text, attributes jsonb, superseded_by int)
language sql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
  select mdm.require_isolation();
  select mdm._require_import_access();
  select mdm.require_visible_rows('{aa_import, aa_import_row}');
  select mdm._refuse('MJ005', format('the rows of import %s have been deleted by their retention', l.import_id),
    'Use --dry-run --rejects on the original file.')
  from mdm.list_imports(p_import_id => p_import_id) l
  where l.import_id = p_import_id
    and l.status = 'done'
    and l.report ? 'rejects_deleted';

  -- Empty if the login is bound to other tenants.
  with visible as materialized (
    select l.status
    from mdm.list_imports(p_import_id => p_import_id) l
    where l.import_id = p_import_id
  ),
  rejected as materialized (
    select j.row_no, j.error
    from mdm.import_rejects(p_import_id) j
    where (select v.status from visible v) <> 'uploading'
    union all
    select c.row_no, c.error
    from mdm.check_import(p_import_id) c
    where (select v.status from visible v) = 'uploading'
  )
  select x.row_no, x.error,
    case when s.is_subheading then '' else r.entity_key end,
    case when s.is_subheading then '{}' else r.attributes end,
    case when w.row_no not in (select o.row_no from rejected o) then w.row_no end
  from rejected x
  -- The platform may own aa_import_row, so it has no column for this. Errors stored before 0.11.0 say "row".
  cross join lateral (
    select substring(x.error from '^(?:line|row) ([0-9]{1,9}) has the same entity_key(?: "|$)')::int) w (row_no)
  -- A rejects file lacks the rows that tell a subheading from an entity, so only a blank key keeps it out.
  cross join starts_with(x.error, 'entity_key looks like a subheading') s (is_subheading)
  cross join lateral (
    select r.entity_key, r.attributes
    from mdm.aa_import_row r
    where r.import_id = p_import_id
      and r.row_no = x.row_no
    offset 0) r
  order by x.row_no;
$$;

comment on function mdm.export_import_rejects(uuid) is
  'Returns all rejected rows of an import with their values. superseded_by is the later row with the same key that '
  'counts instead; importing this row again would undo that one. For an uploading import, it returns those of a dry '
  'run. Errors: MJ005 retention has deleted some of them, MJ007 the caller lacks SELECT on aa_import_row.';
