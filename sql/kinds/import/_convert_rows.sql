-- Runs before validation, which then rejects every value that still has the wrong type.
create or replace function mdm._convert_rows(p_import mdm.aa_import, p_until int)
returns void
language plpgsql
as $$
declare
  v_types jsonb := (
    select jsonb_object_agg(a.attribute_key, a.data_type)
    from mdm.ddm_entity_type_attribute a
    where a.entity_type_id = p_import.entity_type_id);
begin
  update mdm.aa_import_row r
  set attributes = (
    select jsonb_object_agg(v.key, mdm._convert_value(v.value, v_types ->> v.key))
    from jsonb_each(r.attributes) v)
  where r.import_id = p_import.id
    and r.row_no > p_import.last_row_no
    and r.row_no <= p_until
    and r.status = 'pending'
    and exists (
      select
      from jsonb_each(case when jsonb_typeof(r.attributes) = 'object' then r.attributes end) v
      where jsonb_typeof(v.value) <> v_types ->> v.key
        -- saves the call for nearly all texts: one that starts with a visible character is not blank
        and not (v_types ->> v.key = 'text' and jsonb_typeof(v.value) = 'string' and ascii(v.value #>> '{}') between 33 and 126)
        and mdm._convert_value(v.value, v_types ->> v.key) <> v.value);
end
$$;

comment on function mdm._convert_rows(mdm.aa_import, int) is
  'Converts the values of a chunk to the data types of their attributes. Private.';
