-- A spreadsheet reads each cell that looks like a number as one, and saves that: 4711 for 004711, and in some languages
-- 1125 for 1,125. The result looks as right as the original, so only what is stored can give it away.
-- mdm._check_values rejects a value that is such a reading of the stored one. mdm._spell_keys rejects a new key that
-- has the reading of a stored one. Matching those keys would be wrong too, because 01 and 1 can be two things.

-- Returns the number that a spreadsheet with this decimal mark makes of a cell, or NULL if it stays a text.
-- The other mark separates thousands, and Excel also drops it before more than three digits. The code 5E003 is 5000.
create or replace function mdm._spreadsheet_number(p_cell text, p_decimal_mark text)
returns text
language plpgsql
immutable
parallel safe
as $$
declare
  v_cell text := case p_decimal_mark when ',' then translate(p_cell, ',.', '.,') else p_cell end;
begin
  return case
    when length(v_cell) <= 1000 and v_cell ~ '^[+-]?[0-9]+(?:,[0-9]{3,})*(?:[.][0-9]+)?(?:[eE][+-]?0*[0-9]{1,3})?$'
      then trim_scale(replace(v_cell, ',', '')::numeric)::text
  end;
end
$$;

-- Returns a value as a cell has it.
create or replace function mdm._as_cell(p_value jsonb, p_list_separator text)
returns text
language plpgsql
immutable
parallel safe
as $$
begin
  if jsonb_typeof(p_value) = 'array' then
    return array_to_string(array(select jsonb_array_elements_text(p_value)), coalesce(p_list_separator, ','));
  end if;
  return p_value #>> '{}';
end
$$;

-- Returns whether a changed value is what a spreadsheet makes of the stored one.
create or replace function mdm._is_misread(p_value jsonb, p_stored jsonb, p_conversion text, p_list_separator text)
returns boolean
language plpgsql
immutable
parallel safe
as $$
declare
  v_cell text := mdm._as_cell(p_value, p_list_separator);
  v_stored text := mdm._as_cell(p_stored, p_list_separator);
  v_number numeric;
begin
  if jsonb_typeof(p_value) = 'number' then
    -- A number may lose its zeros, but its mark may not change its meaning. Both 1.25 and 1250 may have been written as
    -- 1,250, and both 2 and 2000 as 2,000. Only an integer is never written with a fraction.
    v_number := case when length(v_stored) <= 1000 and v_stored ~ '^-?[0-9]+(?:[.][0-9]+)?$' then v_stored::numeric end;
    return p_value <> '0' and p_value::numeric in (
      v_number * 0.001,
      case when p_conversion <> 'integer' then v_number * 1000 end,
      -- A longer fraction loses its mark too.
      case when scale(trim_scale(v_number)) > 3 then replace(trim_scale(v_number)::text, '.', '')::numeric end);
  end if;
  -- 1E+05 is a program's spelling, so 100000 repairs it.
  return replace(v_cell, ',', '.') <> replace(v_stored, ',', '.')
    and v_stored !~* 'e[+]'
    and replace(v_cell, ',', '.') in (mdm._spreadsheet_number(v_stored, '.'), mdm._spreadsheet_number(v_stored, ','));
end
$$;

-- Returns a key in lower case as a spreadsheet reads its parts: with a decimal point, and with a comma if that differs.
create or replace function mdm._read_key(p_key text)
returns text[]
language plpgsql
immutable
parallel safe
as $$
declare
  v_part text;
  v_with_point text;
  v_with_comma text;
begin
  if p_key ~ '^0*[1-9][0-9]*$' then  -- most keys, and much quicker
    return array[ltrim(p_key, '0')];
  end if;
  foreach v_part in array string_to_array(lower(p_key), '|') loop
    v_with_point := coalesce(v_with_point || '|', '') || coalesce(mdm._spreadsheet_number(v_part, '.'), v_part);
    v_with_comma := coalesce(v_with_comma || '|', '') || coalesce(mdm._spreadsheet_number(v_part, ','), v_part);
  end loop;
  return array_remove(array[v_with_point, nullif(v_with_comma, v_with_point)], null);
end
$$;

-- Returns the usual spellings of a key that mdm._read_key has read, apart from the zeros at its very end.
create or replace function mdm._spell_numbers(p_key text)
returns setof text
language sql
immutable
parallel safe
as $$
  with recursive spelled (key, rest) as (
    select null::text, string_to_array(p_key, '|')
    union all
    select coalesce(s.key || '|', '') || p.part, s.rest[2:]
    from spelled s
    cross join regexp_match(s.rest[1], '^(-?)([0-9]+)([.][0-9]+)?$') n (pieces)
    cross join lateral (
      select s.rest[1]
      union
      select n.pieces[1] || repeat('0', z.zeros) || n.pieces[2]
        || coalesce(replace(n.pieces[3], '.', m.mark) || repeat('0', f.zeros), '')
      from generate_series(0, 20) z (zeros)
      cross join generate_series(0, case when n.pieces[3] is not null and s.rest[2] is not null then 20 else 0 end)
        f (zeros)
      cross join unnest(case when n.pieces[3] is null then array['.'] else array['.', ','] end) m (mark)
      where n.pieces is not null
      union
      select translate(o.part, '.,', m.marks)
      from regexp_replace(repeat('0', 4 - length(n.pieces[2])) || n.pieces[2],  -- 285 may have been 0,285
        '([0-9])(?=(?:[0-9]{3})+$)', E'\\1,', 'g') g (grouped)
      cross join unnest(array['+' || s.rest[1], '+0' || s.rest[1], '+00' || s.rest[1], s.rest[1] || '.0',
        s.rest[1] || '.00', n.pieces[1] || g.grouped || coalesce(n.pieces[3], '')]) o (part)
      cross join unnest(array['.,', ',.']) m (marks)
      where n.pieces is not null
      union
      -- 5000 may have been 5E003 or 50E2.
      select repeat('0', z.zeros) || left(w.digits, length(w.digits) - e.exponent) || 'e' || repeat('0', x.zeros)
        || e.exponent
      from substring(s.rest[1] from '^[0-9]+$') w (digits)
      cross join length(substring(w.digits from '(?<=.)0*$')) f (zeros)
      cross join generate_series(greatest(f.zeros - 2, 0), f.zeros) e (exponent)
      cross join generate_series(0, least(e.exponent, 2)) z (zeros)
      cross join generate_series(0, 2) x (zeros)) p (part)
    where s.rest <> '{}'
  )
  select s.key from spelled s where s.rest = '{}';
$$;

-- Returns whether a key only adds zeros to the fractions of another, as the account 1.10 that follows 1.1 does.
create or replace function mdm._adds_final_zeros(p_key text, p_stored_key text)
returns boolean
language sql
immutable
parallel safe
as $$
  select bool_and(p.part = p.stored or (
    p.part ~ '[.,]' and starts_with(p.part, p.stored) and substr(p.part, length(p.stored) + 1) ~ '^[.,]?0+$'))
  from unnest(string_to_array(lower(p_key), '|'), string_to_array(lower(p_stored_key), '|')) p (part, stored);
$$;

-- Returns whether two keys differ in a code with an E, and a spreadsheet cannot have written the new key.
-- It makes 0 of 0E01, but never 0000 or 0E02. Hexadecimal keys have many such pairs.
create or replace function mdm._are_different_codes(p_key text, p_stored_key text)
returns boolean
language sql
immutable
parallel safe
as $$
  select bool_or(p.part <> p.stored
    and case when p.part ~ '^0[0-9]+$' then p.stored else p.part end ~ '^[0-9]+e-?[0-9]+$')
  from unnest(string_to_array(lower(p_key), '|'), string_to_array(lower(p_stored_key), '|')) p (part, stored);
$$;

-- Returns the new keys that a spreadsheet reads like a stored one, each with that key.
-- p_stored_keys are the stored keys that the import has too, which therefore means two entities.
-- A few new keys are looked up in their usual spellings, because no index has the readings. For more, it is cheaper to
-- read all keys of the type.
create or replace function mdm._find_twin_keys(p_import mdm.aa_import, p_new_keys text[], p_stored_keys text[])
returns table (new_key text, stored_key text)
language plpgsql
stable
parallel safe
as $$
declare
  c_reads_per_lookup constant int := 10;
  c_spellings constant int := 25;  -- of a number, roughly
  c_numeric_part constant text := '(?:^|[|])[+-]?[0-9]+(?:[.,][0-9]+)*(?:[eE][+-]?[0-9]+)?(?=$|[|])';
  -- Any other key is read as it is written.
  c_respelled constant text[] := array['0%', '%|0%', '%-0%', '%+%', '%.%', '%,%'];
  c_exponent constant text := '(?:^|[|])-?[0-9]+[eE]-?[0-9]+(?:$|[|])';
  v_keys text[];
  v_readings text[];
  v_lookups numeric;
  v_spellings text[];
begin
  if not mdm._has_more_entities(p_import.tenant_id, p_import.entity_type_id, 0) then
    return;
  end if;
  select array_agg(k.key), array_agg(r.reading),
    sum(c_spellings ^ least(regexp_count(r.reading, c_numeric_part) + regexp_count(r.reading, '[.][0-9]+[|]'), 7))
  into v_keys, v_readings, v_lookups
  from unnest(p_new_keys) k (key)
  cross join unnest(mdm._read_key(k.key)) r (reading)
  where k.key ~ c_numeric_part;
  if v_keys is null then
    return;
  elsif mdm._has_more_entities(p_import.tenant_id, p_import.entity_type_id, (c_reads_per_lookup * v_lookups)::bigint)
  then
    v_spellings := array(select mdm._spell_numbers(unnest(v_readings)));
  end if;

  -- Set operations and a full join are never nested loops, whatever the planner expects of the arrays.
  return query
  with stored as materialized (
    -- This search ignores final zeros.
    select e.entity_key as key
    from mdm._find_spellings(p_import.tenant_id, p_import.entity_type_id, v_spellings, true) e
    where v_spellings is not null
    union all
    select e.entity_key
    from mdm._list_entities(p_import.tenant_id, p_import.entity_type_id) e
    where v_spellings is null
      and (e.entity_key ~<~ ':' or e.entity_key like '%|%')  -- a number starts with a byte below the colon
    except
    select unnest(p_stored_keys)
  ),
  pairs as materialized (
    select n.key as new_key, s.key as stored_key
    from unnest(v_keys, v_readings) n (key, reading)
    full join (
      select o.key,
        unnest(case
          when o.key like any (c_respelled) or (o.key like any ('{%e%, %E%}') and o.key ~ c_exponent)
            then mdm._read_key(o.key)
          else array[lower(o.key)]
        end)
      from stored o) s (key, reading) on s.reading = n.reading
  )
  select p.new_key, min(p.stored_key)
  from pairs p
  where case when p.new_key <> p.stored_key
    then not (mdm._adds_final_zeros(p.new_key, p.stored_key) or mdm._are_different_codes(p.new_key, p.stored_key))
  end
  group by p.new_key;
end
$$;
