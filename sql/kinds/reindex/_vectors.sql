-- Computing search vectors, and updating a chunk of them.

-- The one definition of the search vector, shared by reindex and the trigger on ddm_entity.
create or replace function mdm._entity_search_vector(p_attributes jsonb, p_keys text[])
returns tsvector
language plpgsql
immutable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
declare
  v_found jsonb;
begin
  if jsonb_typeof(p_attributes) is distinct from 'object' then
    return ''::tsvector;
  end if;
  -- Remove the other keys instead of collecting these: jsonb_object_agg is very slow on a value with many elements.
  v_found := p_attributes - array(
    select k.key
    from jsonb_object_keys(p_attributes) as k (key)
    where (k.key = any(p_keys)) is not true);
  if length(v_found::text) <= 100000 then
    return jsonb_to_tsvector('pg_catalog.simple', v_found, '["string", "numeric"]');
  end if;
  -- A tsvector holds at most 1 MB, and a character of text can take about 7 bytes. Truncate the text, so that one huge
  -- entity does not fail its whole chunk.
  return (
    select to_tsvector('pg_catalog.simple', left(string_agg(v.value, ' '), 100000))
    from jsonb_array_elements_text(
      jsonb_path_query_array(v_found, 'strict $.** ? (@.type() == "string" || @.type() == "number")')) as v (value));
end
$$;

comment on function mdm._entity_search_vector(jsonb, text[]) is
  'Returns the search vector of the attributes in p_keys, never NULL. It uses the configuration "simple", and covers '
  'the first 100,000 characters of the strings and numbers at any depth. Private.';

-- Never waits for a lock, so a reindex can neither deadlock nor hold up writers while it waits. The chunk ends before
-- the first row that another transaction has locked.
create or replace function mdm._lock_entities(p_ids uuid[], out locked uuid[], out blocked_at uuid)
returns record
language plpgsql
as $$
declare
  v_until bigint;
begin
  locked := array(
    select e.id
    from mdm.ddm_entity e
    where e.id = any(p_ids)
    for no key update skip locked);
  -- Usually all rows are locked.
  if cardinality(locked) = cardinality(p_ids) then
    locked := p_ids;
    return;
  end if;
  -- A skipped row that still exists is locked by another transaction. The others have been deleted.
  select w.ord, w.id
  into v_until, blocked_at
  from unnest(p_ids) with ordinality as w (id, ord)
  join mdm.ddm_entity e on e.id = w.id
  left join unnest(locked) as l (id) on l.id = w.id
  where l.id is null
  order by w.ord
  limit 1;
  locked := array(
    select w.id
    from unnest(p_ids) with ordinality as w (id, ord)
    join unnest(locked) as l (id) on l.id = w.id
    where w.ord < coalesce(v_until, w.ord + 1)
    order by w.ord);
end
$$;

comment on function mdm._lock_entities(uuid[]) is
  'Locks ddm_entity rows, and returns those before the first that another transaction holds (blocked_at). Deleted rows '
  'are omitted. Private.';

-- The caller has locked the rows. Vectors that are already correct are not written.
create or replace function mdm._update_search_vectors(p_ids uuid[])
returns int
language sql
as $$
  with built as materialized (
    select
      e.id,
      mdm._entity_search_vector(e.attributes, k.keys) as search_vector
    from mdm.ddm_entity e
    left join (
      select a.entity_type_id, array_agg(a.attribute_key) as keys
      from mdm.ddm_entity_type_attribute a
      where a.searchable
      group by a.entity_type_id
    ) k on k.entity_type_id = e.entity_type_id
    where e.id = any(p_ids)
  ),
  changed as (
    update mdm.ddm_entity e
    set search_vector = b.search_vector
    from built b
    where e.id = b.id
      and e.search_vector is distinct from b.search_vector
    returning e.id
  )
  select count(*)::int
  from changed;
$$;

comment on function mdm._update_search_vectors(uuid[]) is
  'Rebuilds search_vector for these entities from the currently searchable attributes, and returns how many changed. '
  'Private.';
