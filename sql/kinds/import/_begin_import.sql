-- The checks that need the whole upload. They run once, before the first chunk.
create or replace function mdm._begin_import(p_import mdm.aa_import)
returns void
language plpgsql
-- over the whole upload at once: row by row, with a plan that was made while the tables were empty, it would take hours
set enable_nestloop = off
set jit = off
as $$
declare
  v_total int;
begin
  select count(*)
  into v_total
  from mdm.aa_import_row r
  where r.import_id = p_import.id
    and r.status = 'pending';

  perform mdm._match_attributes(p_import);
  perform mdm._resolve_keys(p_import);
  -- from here on, mdm._match_keys knows this upload's keys too
  update mdm.aa_import i
  set status = 'running',
    rows_total = v_total,
    rows_imported = 0,
    last_row_no = 0,
    error = null,
    report = null,
    completed_at = null
  where i.id = p_import.id;
  perform mdm._resolve_references(p_import);

  update mdm.aa_import i
  set rows_rejected = (
    select count(*)
    from mdm.aa_import_row r
    where r.import_id = i.id
      and r.status = 'rejected')
  where i.id = p_import.id;
end
$$;

comment on function mdm._begin_import(mdm.aa_import) is
  'Starts a pass over an upload: matches its attribute names, keys and references. Private.';
