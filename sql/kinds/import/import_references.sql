-- Lets a file reader tell references from texts, because a reference must keep the spelling of its key.
-- The type's id is the caller's authority, so that an upload endpoint needs no further grant.
create or replace function mdm.import_references(p_entity_type_id uuid)
returns jsonb
language sql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  select mdm.require_visible_rows('{ddm_entity_type_attribute}');

  select coalesce(jsonb_object_agg(a.attribute_key, a.type_id), '{}')
  from mdm._references_of(p_entity_type_id) a
  where not mdm._is_foreign_type(p_entity_type_id);
$$;

comment on function mdm.import_references(uuid) is
  'Returns the reference_type_id of each attribute of an entity type that has one, by attribute_key. The object is '
  'empty for an unknown type, or another tenant''s.';
