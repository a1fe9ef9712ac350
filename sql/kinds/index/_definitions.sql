-- The name and definition of the index that an attribute or entity type should have.

-- Name of the expression index of an attribute (S2.7). Built from the id of the type, so that it can still be told when the type or
-- the attribute is gone; the hash keeps keys apart that look the same once they are cut.
create or replace function mdm._attribute_index_name(p_entity_type_id uuid, p_attribute_key text)
returns text
language sql
immutable
parallel safe
as $$
  select 'ix_entity_attribute_' || mdm.cut_bytes(p_attribute_key, 28) || '_'
    || left(md5(p_entity_type_id::text || ' ' || p_attribute_key), 12);
$$;

comment on function mdm._attribute_index_name(uuid, text) is
  'ix_entity_attribute_<key, at most 28 bytes>_<12 hex digits of a hash of type and key>, at most 61 bytes; not quoted. Private.';

-- Name of the partial GIN index of an entity type (S2.8). The prefix leaves 38 bytes: a longer type key is cut and gets a hash.
create or replace function mdm._gin_index_name(p_type_key text)
returns text
language sql
immutable
parallel safe
as $$
  select 'ix_entity_attributes_gin_' || case
      when octet_length(p_type_key) <= 38 then p_type_key
      else mdm.cut_bytes(p_type_key, 25) || '_' || left(md5(p_type_key), 12)
    end;
$$;

comment on function mdm._gin_index_name(text) is
  'ix_entity_attributes_gin_<type_key>, with a cut key and a hash where that would have more than 63 bytes; not quoted. Private.';

-- A string constant as pg_get_indexdef prints it: never E'...', so that a wanted definition compares equal to the stored one.
create or replace function mdm._index_literal(p_text text)
returns text
language sql
immutable
parallel safe
as $$
  select '''' || replace(p_text, '''', '''''') || '''';
$$;

comment on function mdm._index_literal(text) is
  'Quotes a text for an index definition; right where standard_conforming_strings is on. Private.';

-- The expression index that an attribute wants now (S2.7): one that is searchable or sortable has one, on the text of its value; a
-- number that is to be sorted is cast, else 10 would stand before 9. Written as pg_get_indexdef prints it.
create or replace function mdm._attribute_index(
  p_entity_type_id uuid,
  p_attribute_key text,
  out index_name text,
  out definition text)
returns record
language plpgsql
stable
parallel safe
-- the definition is compared as text in mdm._index_ddl
set quote_all_identifiers = off
as $$
declare
  v_attribute record;
  v_expression text := format('(attributes ->> %s::text)', mdm._index_literal(p_attribute_key));
begin
  index_name := mdm._attribute_index_name(p_entity_type_id, p_attribute_key);
  select a.searchable, a.sortable, a.data_type
  into v_attribute
  from mdm.ddm_entity_type_attribute a
  where a.entity_type_id = p_entity_type_id
    and a.attribute_key = p_attribute_key;
  if v_attribute.searchable or v_attribute.sortable then
    definition := format('CREATE INDEX %I ON mdm.ddm_entity USING btree ((%s)) WHERE (entity_type_id = %L::uuid)',
      index_name,
      case when v_attribute.sortable and v_attribute.data_type = 'number' then format('(%s)::numeric', v_expression)
        else v_expression end,
      p_entity_type_id);
  end if;
end
$$;

comment on function mdm._attribute_index(uuid, text) is
  'Name of an attribute''s index and its definition; definition NULL = none is wanted: neither searchable nor sortable, or gone. Private.';

-- The GIN index that the entity type of this key wants now (S2.8), written as pg_get_indexdef prints it. Found by the key alone, since
-- the index is named after it.
create or replace function mdm._gin_index(p_type_key text, out index_name text, out definition text)
returns record
language plpgsql
stable
parallel safe
-- the definition is compared as text in mdm._index_ddl
set quote_all_identifiers = off
as $$
declare
  v_type_id uuid;
begin
  index_name := mdm._gin_index_name(p_type_key);
  select t.id
  into v_type_id
  from mdm.ddm_entity_type t
  where t.type_key = p_type_key
    and t.is_external_source_target;
  if found then
    definition := format('CREATE INDEX %I ON mdm.ddm_entity USING gin (attributes jsonb_path_ops) WHERE (entity_type_id = %L::uuid)',
      index_name, v_type_id);
  end if;
end
$$;

comment on function mdm._gin_index(text) is
  'Name of a type''s GIN index and its definition; definition NULL = none is wanted. Private.';
