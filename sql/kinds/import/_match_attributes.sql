-- A loader that passes a header on as it is stages names such as Name, and a blank for each empty column.
create or replace function mdm._match_attributes(p_import mdm.aa_import)
returns void
language plpgsql
as $$
declare
  v_keys text[] := array(select a.attribute_key from mdm.ddm_entity_type_attribute a where a.entity_type_id = p_import.entity_type_id);
  v_by_name jsonb := (
    select jsonb_object_agg(n.name, n.key)
    from (
      select lower(mdm._clean_text(k.key)) as name, min(k.key) as key
      from unnest(v_keys) k (key)
      group by 1
      having count(*) = 1) n);
begin
  update mdm.aa_import_row r
  set attributes = (
    -- two names for one attribute stay as they are, so that the row is rejected and neither value is lost
    select coalesce(jsonb_object_agg(case when m.names = 1 then coalesce(m.attribute_key, m.key) else m.key end, m.value), '{}')
    from (
      select v.key, v.value, a.attribute_key, count(*) over (partition by a.attribute_key) as names
      from jsonb_each(r.attributes) v,
        coalesce(v_by_name ->> lower(mdm._clean_text(v.key)), v_keys[array_position(v_keys, v.key)]) a (attribute_key)) m
    where m.attribute_key is not null
      or mdm._clean_text(m.value #>> '{}') is distinct from '')
  where r.import_id = p_import.id
    and r.status = 'pending'
    and case when jsonb_typeof(r.attributes) = 'object' then r.attributes - v_keys <> '{}' end;
end
$$;

comment on function mdm._match_attributes(mdm.aa_import) is
  'Renames staged attributes that differ from a registered one only in case or surrounding space, and drops unknown blank ones. Private.';
