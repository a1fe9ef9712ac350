-- Computing search vectors, and updating a chunk of them.

-- The words of an entity's searchable attributes: the one definition that the trigger on ddm_entity and reindex share (S2.3).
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
  -- taken away instead of gathered: jsonb_object_agg takes seconds for a value with many elements
  v_found := p_attributes - array(
    select k.key
    from jsonb_object_keys(p_attributes) as k (key)
    where (k.key = any(p_keys)) is not true);
  if length(v_found::text) <= 100000 then
    return jsonb_to_tsvector('pg_catalog.simple', v_found, '["string", "numeric"]');
  end if;
  -- A tsvector holds 1 MB of words and positions, at most about 7 bytes a character of text: what goes beyond is left out, so that
  -- one monstrous entity costs its tail and not the chunk it is in.
  return (
    select to_tsvector('pg_catalog.simple', left(string_agg(v.value, ' '), 100000))
    from jsonb_array_elements_text(
      jsonb_path_query_array(v_found, 'strict $.** ? (@.type() == "string" || @.type() == "number")')) as v (value));
end
$$;

comment on function mdm._entity_search_vector(jsonb, text[]) is
  'Search vector of the attributes p_keys (configuration simple; strings and numbers at any depth; null, booleans and missing keys give '
  'nothing). Of more than 100,000 characters only the first 100,000 are searchable. Never NULL.';

-- Locks the rows of a chunk without ever waiting, so that a reindex can neither block a writer through a wait of its own nor be part
-- of a deadlock. A row that somebody else holds ends the chunk before it.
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
  -- the usual case: all of them
  if cardinality(locked) = cardinality(p_ids) then
    locked := p_ids;
    return;
  end if;
  -- not locked and still there = somebody holds it; not there = deleted meanwhile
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
  'Locks ddm_entity rows in the given order up to the first that another transaction holds (blocked_at); deleted ones are left out. Private.';

-- Rebuilds the search vectors of locked rows in one statement; a vector that is right already is not written again.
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
  'Rebuilds search_vector of these ddm_entity rows from the attributes that are searchable now; the number that changed. Private.';
