-- Computing search vectors, and updating a chunk of them.

-- Returns the search vector of the attributes in p_keys, never NULL. It uses the configuration "simple", and covers the
-- first 100,000 characters of the strings and numbers at any depth.
-- The default, which a platform can replace with mdm.set_search_vector_function.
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
  'Returns the default search vector of the attributes in p_keys, never NULL. Those who write ddm_entity call it.';

-- Returns the sorted keys of a type's searchable attributes.
create or replace function mdm._searchable_keys(p_entity_type_id uuid)
returns text[]
language plpgsql
stable
parallel safe
as $$
begin
  return array(
    select a.attribute_key
    from mdm.ddm_entity_type_attribute a
    where a.entity_type_id = p_entity_type_id
      and a.searchable
    order by a.attribute_key);
end
$$;

-- Locks ddm_entity rows. Returns those before the first that another transaction holds (blocked_at), and their types.
-- Deleted rows are omitted.
-- Never waits for a lock, so a reindex can neither deadlock nor hold up writers while it waits.
--
-- A plan made for a small table may look for an id in any index that has that column. Only the primary key can also
-- give the order.
create or replace function mdm._lock_chunk(p_ids uuid[], out locked uuid[], out type_ids uuid[], out blocked_at uuid)
returns record
language plpgsql
set enable_sort = off
set jit = off
as $$
declare
  v_until bigint;
begin
  select coalesce(array_agg(l.id), '{}'), array_agg(distinct l.entity_type_id)
  into locked, type_ids
  from (
    select e.id, e.entity_type_id
    from mdm.ddm_entity e
    where e.id = any(p_ids)
    order by e.id
    for no key update skip locked) l;
  -- Usually all rows are locked.
  if cardinality(locked) = cardinality(p_ids) then
    return;
  end if;
  -- A skipped row that still exists is locked by another transaction. The others have been deleted.
  select w.ord, w.id
  into v_until, blocked_at
  from unnest(p_ids) with ordinality as w (id, ord)
  where w.id not in (select unnest(locked))
    and w.id = (select e.id from mdm.ddm_entity e where e.id = any(array[w.id]) order by e.id limit 1)
  order by w.ord
  limit 1;
  locked := array(select unnest(locked) except select unnest(p_ids[coalesce(v_until, cardinality(p_ids) + 1):]));
end
$$;

-- Rebuilds search_vector for these entities, which have these types, and returns how many changed.
-- The caller has locked the rows. Vectors that are already correct are not written. The UPDATE has no order that could
-- tie it to the primary key, so it is planned each time, for the table's present size.
create or replace function mdm._rebuild_vectors(p_ids uuid[], p_type_ids uuid[])
returns int
language plpgsql
as $$
declare
  -- A map, because a join could compare each row with each type.
  v_keys_by_type jsonb := (
    select jsonb_object_agg(t.id, mdm._searchable_keys(t.id)::text) from unnest(p_type_ids) t (id));
  -- Passing a whole row reads all its columns, however large. The default needs only one.
  v_vector text := case
    when mdm._search_vector_function() is null then 'mdm._entity_search_vector(e.attributes, k.keys)'
    else 'mdm._search_vector(e.*, k.keys)'
  end;
  v_changed int;
begin
  -- The subquery hides the number of ids. If the planner knew it, it might prefer to read all rows.
  execute format($update$
    with built as materialized (
      select e.id, e.search_vector as old_vector, %s as new_vector
      from mdm.ddm_entity e
      cross join lateral (select ($2 ->> e.entity_type_id::text)::text[]) k (keys)
      where e.id = any((select $1)::uuid[])
    )
    update mdm.ddm_entity e
    set search_vector = b.new_vector
    from built b
    where e.id = b.id
      and b.new_vector is distinct from b.old_vector
  $update$, v_vector) using p_ids, v_keys_by_type;
  get diagnostics v_changed = row_count;
  return v_changed;
end
$$;
