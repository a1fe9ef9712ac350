-- What a file reader needs to match columns. A platform's own table need not have the column name.
create or replace function mdm.import_attributes(p_type_key text)
returns table (entity_type_id uuid, attribute_key text, name text, data_type text, required boolean)
language sql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select t.id, a.attribute_key, to_jsonb(a) ->> 'name', a.data_type, a.required
  from mdm.ddm_entity_type t
  left join mdm.ddm_entity_type_attribute a on a.entity_type_id = t.id
  where t.type_key = p_type_key
  order by a.attribute_key;
$$;

comment on function mdm.import_attributes(text) is
  'Lists the attributes of an entity type. Returns no row for an unknown type, and one with only the id for a '
  'type without attributes. Uses the caller''s table privileges.';
