-- References follow the rule for keys. Those to the imported type may point to a later row, so they are checked here and not per chunk.
create or replace function mdm._resolve_references(p_import mdm.aa_import)
returns void
language plpgsql
as $$
declare
  v_attribute record;
begin
  for v_attribute in
    select a.attribute_key::text as key, a.reference_type_id
    from mdm.ddm_entity_type_attribute a
    where a.entity_type_id = p_import.entity_type_id
      and a.reference_type_id is not null
  loop
    update mdm.aa_import_row r
    set attributes = r.attributes || jsonb_build_object(v_attribute.key, m.entity_key)
    from mdm._match_keys(p_import, v_attribute.reference_type_id, v_attribute.key) m
    where r.import_id = p_import.id
      and r.row_no = m.row_no
      and not m.is_ambiguous
      and m.entity_key <> r.attributes ->> v_attribute.key;
  end loop;

  update mdm.aa_import_row r
  set status = 'rejected',
    error = format('%s: there is no entity %s', a.attribute_key, left(r.attributes ->> a.attribute_key, 100))
  from mdm.ddm_entity_type_attribute a
  where r.import_id = p_import.id
    and r.status = 'pending'
    and a.entity_type_id = p_import.entity_type_id
    and a.reference_type_id = p_import.entity_type_id
    and jsonb_typeof(mdm._convert_value(r.attributes -> a.attribute_key, a.data_type)) = 'string'
    and not exists (
      select
      from mdm.ddm_entity e
      where e.tenant_id = p_import.tenant_id
        and e.entity_type_id = p_import.entity_type_id
        and e.entity_key = r.attributes ->> a.attribute_key)
    and not exists (
      select
      from mdm.aa_import_row o
      where o.import_id = p_import.id
        and o.status <> 'rejected'
        and btrim(o.entity_key) = r.attributes ->> a.attribute_key);
end
$$;

comment on function mdm._resolve_references(mdm.aa_import) is
  'Rewrites references to the stored spelling of their keys, and rejects dangling references to the imported type. Private.';
