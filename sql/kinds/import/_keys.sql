-- Matches the keys and references of a whole import to entities, before its first chunk.

-- A row that is matched to an entity has its exact key. An earlier release may have staged others untrimmed.
create or replace function mdm._staged_key(p_entity_key text, p_entity_id uuid)
returns text
language sql
immutable
parallel safe
as $$
  select case when p_entity_id is null then btrim(p_entity_key) else p_entity_key end;
$$;

comment on function mdm._staged_key(text, uuid) is 'The key under which a staged row is stored. Private.';

create or replace function mdm._referenced_keys(p_value jsonb)
returns setof text
language sql
immutable
parallel safe
as $$
  select e.value #>> '{}'
  from jsonb_array_elements('[]' || p_value) e
  where jsonb_typeof(e.value) in ('string', 'number', 'boolean');
$$;

comment on function mdm._referenced_keys(jsonb) is 'The keys in a reference or in a list of references. Private.';

-- A number format can show 250 as 250.00, and releases have stored such a key in either way.
create or replace function mdm._is_padded(p_import_id uuid, p_attribute_key text)
returns boolean
language sql
stable
parallel safe
as $$
  select exists (
    select
    from mdm.aa_import_state s
    where s.import_id = p_import_id
      and s.source -> 'padded' @> case
        when p_attribute_key is null then s.source -> 'key'
        else jsonb_path_query_first(s.source, 'strict $.columns[*] ? (@[1] == $key)[0]',
          jsonb_build_object('key', p_attribute_key), true)
      end);
$$;

comment on function mdm._is_padded(uuid, text) is
  'Whether a number format adds zeros in the file''s key column, or in that of p_attribute_key. Private.';

create or replace function mdm._comparable_key(p_key text, p_is_padded boolean)
returns text
language sql
immutable
parallel safe
as $$
  select case when p_is_padded then regexp_replace(p_key, '^([0-9]+)\.0+$', '\1') else p_key end;
$$;

comment on function mdm._comparable_key(text, boolean) is
  'A key without the zeros that a format may have added. Private.';

-- The one rule for keys: surrounding white space and Unicode form do not matter, nor does case unless the import has
-- exact keys. Stored keys may already collide under this rule, so the closest spelling wins. One pass over the type's
-- keys needs no extra index on the platform's table.
create or replace function mdm._match_spellings(p_import mdm.aa_import, p_type_id uuid, p_attribute_key text)
returns table (row_no int, given_key text, entity_key text, entity_id uuid, is_ambiguous boolean)
language sql
stable
parallel safe
as $$
  with source as materialized (
    select mdm._is_padded(p_import.id, p_attribute_key) as is_padded,
      exists (
        select
        from mdm.ddm_entity_type_attribute a
        where a.entity_type_id = p_import.entity_type_id
          and a.attribute_key = p_attribute_key
          and mdm._conversion_of(a.data_type::text) = 'json') as is_json
  ),
  given as materialized (
    select r.row_no, k.key, mdm._clean_text(k.key) as clean
    from mdm.aa_import_row r
    cross join lateral (
      select r.entity_key::text
      where p_attribute_key is null
      union all
      select f.key
      from mdm._referenced_keys(case
        when (select s.is_json from source s) then mdm._read_json(r.attributes -> p_attribute_key)
        else r.attributes -> p_attribute_key
      end) f (key)
      where p_attribute_key is not null) k (key)
    where r.import_id = p_import.id
      and r.status = 'pending'
  ),
  known as (
    select e.entity_key::text as key, e.id
    from mdm.ddm_entity e
    where e.tenant_id = p_import.tenant_id
      and e.entity_type_id = p_type_id
    union all
    -- keys that unfinished imports are about to store
    select mdm._staged_key(r.entity_key, r.entity_id), r.entity_id
    from mdm.aa_import_row r
    where r.status = 'pending'
      and r.import_id = any (array(
        select i.id
        from mdm.aa_import i
        where i.tenant_id = p_import.tenant_id
          and i.entity_type_id = p_type_id
          and i.status in ('running', 'failed')
          and i.rows_total is not null))
  ),
  candidates as (
    select g.row_no, g.key as given_key, k.key, k.id,
      case
        when k.key = g.key then 0
        when k.key = btrim(g.key) then 1
        when k.key = g.clean then 2
        when mdm._clean_text(k.key) = g.clean then 3
        when lower(mdm._clean_text(k.key)) = lower(g.clean) then 4
        -- Only zeros differ. If both spellings of a row's key are stored, nothing says which one the file means.
        when p_attribute_key is null and g.clean like '%.%' then 0
        else 3
      end as distance
    from given g
    join known k on mdm._comparable_key(lower(mdm._clean_text(k.key)), (select s.is_padded from source s))
      = mdm._comparable_key(lower(g.clean), (select s.is_padded from source s))
    where g.clean <> ''
  )
  select distinct on (c.row_no, c.given_key) c.row_no, c.given_key, c.key, c.id,
    c.key <> max(c.key) over (partition by c.row_no, c.given_key, c.distance)
  from candidates c
  where c.distance < 4
    or not exists (select from mdm.aa_import_state s where s.import_id = p_import.id and s.exact_keys)
  order by c.row_no, c.given_key, c.distance, c.key, c.id;
$$;

comment on function mdm._match_spellings(mdm.aa_import, uuid, text) is
  'Finds the stored spelling of the key of each pending row, or of the references in p_attribute_key. Returns no row '
  'for a new key. Private.';

create or replace function mdm._spell_keys(p_import mdm.aa_import, out o_repeated int[], out o_last int[])
language sql
as $$
  with matched as materialized (
    select r.row_no, coalesce(m.entity_key, mdm._clean_text(r.entity_key)) as key, m.entity_id, m.is_ambiguous,
      m.row_no is not null
        or exists (select from mdm.aa_import_state s where s.import_id = p_import.id and s.exact_keys) as keeps_case
    from mdm.aa_import_row r
    left join mdm._match_spellings(p_import, p_import.entity_type_id, null) m on m.row_no = r.row_no
    where r.import_id = p_import.id
      and r.status = 'pending'
  ),
  resolved as materialized (
    select m.row_no, m.key, m.entity_id,
      case
        when m.is_ambiguous then 'entity_key matches several entities: spell it exactly like one of them'
      end as error,
      case when m.key <> '' and count(*) over entity > 1 then max(m.row_no) over entity end as last_row_no
    from matched m
    window entity as (partition by m.is_ambiguous, case when m.keeps_case then m.key else lower(m.key) end)
  ),
  spelled as (
    update mdm.aa_import_row r
    set status = case when k.error is null then r.status else 'rejected' end,
      error = k.error,
      entity_key = case when k.error is null then k.key else r.entity_key end,
      entity_id = case when k.error is null and k.key <> btrim(k.key) then k.entity_id end,
      -- An attribute that repeats a padded key keeps its stored spelling too.
      attributes = coalesce(r.attributes || (
        select jsonb_build_object(c.entry ->> 1, k.key)
        from mdm.aa_import_state s
        cross join lateral jsonb_path_query(s.source, 'strict $.columns[*] ? (@[0] == $.key)', '{}', true) c (entry)
        where s.import_id = p_import.id
          and s.source ? 'padded'
          and k.error is null
          and mdm._comparable_key(k.key, true) = mdm._comparable_key(r.entity_key, true)
          and r.attributes ->> (c.entry ->> 1) = r.entity_key), r.attributes)
    from resolved k
    where r.import_id = p_import.id
      and r.row_no = k.row_no
      and (k.error is not null or k.key <> mdm._staged_key(r.entity_key, r.entity_id))
  )
  select array_agg(k.row_no), array_agg(k.last_row_no)
  from resolved k
  where k.last_row_no is not null
    and k.error is null;
$$;

comment on function mdm._spell_keys(mdm.aa_import) is
  'Gives each pending row the key of its entity, and rejects ambiguous keys. Returns the rows that share their key, '
  'and for each the last row that has it. Private.';

create or replace function mdm._respell(p_value jsonb, p_spellings jsonb)
returns jsonb
language sql
stable
parallel safe
as $$
  select case
    when jsonb_typeof(p_value) = 'array' then (
      select jsonb_agg(coalesce(p_spellings -> (e.value #>> '{}'), e.value) order by e.position)
      from jsonb_array_elements(p_value) with ordinality e (value, position))
    else p_spellings -> (p_value #>> '{}')
  end;
$$;

comment on function mdm._respell(jsonb, jsonb) is
  'Replaces the keys in a reference, or in a list of references, with their values in p_spellings. Private.';

-- References follow the rule for keys. Whether their entities exist is checked when the row is stored.
create or replace function mdm._respell_references(p_import mdm.aa_import)
returns void
language plpgsql
as $$
declare
  v_attribute record;
begin
  for v_attribute in
    select a.attribute_key::text as key, a.reference_type_id, mdm._conversion_of(a.data_type::text) = 'json' as is_json
    from mdm.ddm_entity_type_attribute a
    where a.entity_type_id = p_import.entity_type_id
      and a.reference_type_id is not null
  loop
    update mdm.aa_import_row r
    set attributes = r.attributes || jsonb_build_object(v_attribute.key, case
      when v_attribute.is_json
        then to_jsonb(mdm._respell(mdm._read_json(r.attributes -> v_attribute.key), s.spellings)::text)
      else mdm._respell(r.attributes -> v_attribute.key, s.spellings)
    end)
    from (
      select m.row_no, jsonb_object_agg(m.given_key, m.entity_key) as spellings
      from mdm._match_spellings(p_import, v_attribute.reference_type_id, v_attribute.key) m
      where not m.is_ambiguous
        and m.entity_key <> m.given_key
      group by m.row_no) s
    where r.import_id = p_import.id
      and r.row_no = s.row_no;
  end loop;
end
$$;

comment on function mdm._respell_references(mdm.aa_import) is
  'Rewrites references to the stored spelling of their keys. Private.';

-- A row may refer to an entity that a later row creates. With these links, a chunk stores both rows or neither.
create or replace function mdm._link_rows(p_import mdm.aa_import)
returns void
language plpgsql
set enable_nestloop = off
set jit = off
as $$
declare
  v_attribute record;
begin
  delete from mdm.aa_import_link l
  where l.import_id = p_import.id;

  for v_attribute in
    select a.attribute_key::text as key, mdm._conversion_of(a.data_type::text) as conversion
    from mdm.ddm_entity_type_attribute a
    where a.entity_type_id = p_import.entity_type_id
      and a.reference_type_id = p_import.entity_type_id
  loop
    with pending as materialized (
      select r.row_no, mdm._staged_key(r.entity_key, r.entity_id) as key,
        mdm._convert_value(r.attributes -> v_attribute.key, v_attribute.conversion) as reference
      from mdm.aa_import_row r
      where r.import_id = p_import.id
        and r.status = 'pending'
    ),
    given as materialized (
      select p.row_no, f.key
      from pending p
      cross join lateral mdm._referenced_keys(p.reference) f (key)
    )
    insert into mdm.aa_import_link (import_id, row_no, target_row_no)
    select p_import.id, g.row_no, t.row_no
    from given g
    join pending t on t.key = g.key
    where not exists (
      select
      from mdm.ddm_entity e
      where e.tenant_id = p_import.tenant_id
        and e.entity_type_id = p_import.entity_type_id
        and e.entity_key = g.key)
    on conflict do nothing;
  end loop;
end
$$;

comment on function mdm._link_rows(mdm.aa_import) is
  'Records which pending rows refer to entities that other rows of the import create. Private.';
