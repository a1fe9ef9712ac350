-- Rejects the rows that the file reader has marked as possible subheadings, if their keys are new, no row refers to
-- them, there are at least two of them, and the rows with values outnumber them. The mark holds the number of those
-- rows, and is removed from the rows that pass.
create or replace function mdm._reject_subheadings(p_import mdm.aa_import)
returns void
language plpgsql
as $$
declare
  v_marked int[];
  v_rows_with_values int;
  v_new int[];
begin
  select array_agg(r.row_no), min(r.attributes ->> 'import_subheading')::int
  into v_marked, v_rows_with_values
  from mdm.aa_import_row r
  where r.import_id = p_import.id
    and r.status = 'pending'
    and r.attributes ->> 'import_subheading' ~ '^[0-9]{1,9}$';
  if v_marked is null then
    return;
  end if;

  v_new := array(
    select unnest(v_marked)
    except
    select m.row_no
    from mdm._match_spellings(p_import, p_import.entity_type_id, null, null) m
    except
    select r.row_no
    from mdm.aa_import_row r
    where r.import_id = p_import.id
      and mdm._fold_key(r.entity_key) in (
        select mdm._fold_key(f.key)
        from mdm._references_of(p_import.entity_type_id) a
        join mdm.aa_import_row o on o.import_id = p_import.id
        cross join mdm._referenced_keys(mdm._convert_value(o.attributes -> a.attribute_key, a.conversion)) f (key)
        where a.type_id = p_import.entity_type_id));
  if cardinality(v_new) >= 2 and v_rows_with_values > cardinality(v_new) then
    update mdm.aa_import_row r
    set status = 'rejected',
      -- mdm.export_import_rejects knows the row by these first words.
      error = format('entity_key looks like a subheading, got %s: remove the row; if it is an entity, '
        'enter its key again in the rejects file, and import that', to_jsonb(left(r.entity_key, 100)))
    where r.import_id = p_import.id
      and r.row_no in (select unnest(v_new));
  end if;

  update mdm.aa_import_row r
  set attributes = r.attributes - 'import_subheading'
  where r.import_id = p_import.id
    and r.row_no in (select unnest(v_marked))
    and r.status = 'pending';
end
$$;
