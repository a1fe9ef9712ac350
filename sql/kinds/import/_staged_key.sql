-- A row that is matched to an entity has that entity's exact key. Other rows may have been staged by an earlier release, untrimmed.
create or replace function mdm._staged_key(p_entity_key text, p_entity_id uuid)
returns text
language sql
immutable
parallel safe
as $$
  select case when p_entity_id is null then btrim(p_entity_key) else p_entity_key end;
$$;

comment on function mdm._staged_key(text, uuid) is
  'The key under which a staged row is stored. Private.';
