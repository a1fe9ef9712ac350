-- A chunk goes through five steps: _read_chunk, _check_values, _validate_chunk, _plan_chunk and _apply_chunk. Each
-- calls the one before it, and only the last writes.
--
-- The statistics never describe a running import: the planner expects one row where there are thousands. So nested
-- loops are switched off, and each lookup by key is a lateral subquery that "offset 0" or "limit" keeps apart.

-- Returns the same value, as a plain copy in memory.
-- A large value is stored compressed or apart, and each access to one of its keys would fetch all of it again.
create or replace function mdm._unpack(p_attributes jsonb)
returns jsonb
language sql
immutable
parallel safe
as $$
  select case when jsonb_typeof(p_attributes) = 'object' then p_attributes || '{}' else p_attributes end;
$$;

-- Returns the last row number and the size of the next chunk.
create or replace function mdm._next_import_rows(p_import mdm.aa_import, p_limit int, out o_until int, out o_rows int)
language sql
stable
parallel safe
set enable_sort = off
set jit = off
as $$
  select max(n.row_no), count(*)::int
  from (
    select r.row_no
    from mdm.aa_import_row r
    where r.import_id = p_import.id
      and r.row_no > p_import.last_row_no
    order by r.row_no
    limit p_limit) n;
$$;

-- Returns the pending rows after last_row_no up to p_until and those that they need, with converted values. p_only, if
-- given, selects among them.
-- Adds the later rows that this chunk refers to, so that no commit leaves a reference dangling.
create or replace function mdm._read_chunk(p_import mdm.aa_import, p_until int, p_only int[])
returns table (row_no int, entity_key text, attributes jsonb)
language sql
stable
parallel safe
as $$
  with recursive rows as (
    select r.row_no, mdm._staged_key(r.entity_key, r.entity_id) as entity_key, r.attributes
    from mdm.aa_import_row r
    where r.import_id = p_import.id
      and r.row_no > p_import.last_row_no
      and r.row_no <= p_until
      and r.status = 'pending'
      and (p_only is null or r.row_no in (select unnest(p_only)))
    union
    select t.row_no, t.entity_key, t.attributes
    from rows r
    cross join lateral (
      select l.target_row_no
      from mdm.aa_import_link l
      where l.import_id = p_import.id
        and l.row_no = r.row_no
        and l.target_row_no > p_until
      offset 0) l
    cross join lateral (
      select t.row_no, mdm._staged_key(t.entity_key, t.entity_id) as entity_key, t.attributes
      from mdm.aa_import_row t
      where t.import_id = p_import.id
        and t.row_no = l.target_row_no
        and t.status = 'pending'
      offset 0) t
  ),
  types as materialized (
    select jsonb_object_agg(a.attribute_key, mdm._conversion_of(a.data_type::text)) as by_key
    from mdm.ddm_entity_type_attribute a
    where a.entity_type_id = p_import.entity_type_id
  )
  select r.row_no, r.entity_key, coalesce(r.attributes || c.converted, mdm._unpack(r.attributes))
  from types t
  cross join rows r
  cross join lateral (
    select jsonb_object_agg(v.key, mdm._convert_value(v.value, t.by_key ->> v.key)) as converted
    from jsonb_each(case when jsonb_typeof(r.attributes) = 'object' then r.attributes end) v
    -- Saves the call for nearly all values that it would not change.
    where case jsonb_typeof(v.value)
      when 'string' then case t.by_key ->> v.key
        when 'text' then ascii(v.value #>> '{}') not between 33 and 126  -- a visible character: it is not blank
        else t.by_key ? v.key
      end
      when 'null' then false
      when 'array' then false
      else jsonb_typeof(v.value) <> t.by_key ->> v.key
    end
  ) c;
$$;

-- Returns the rows of a chunk with their stored entities, and their problems apart from references.
-- The file reader stages a line that it cannot split into columns as import_error, and an error cell as an object.
create or replace function mdm._check_values(p_import mdm.aa_import, p_until int, p_only int[], p_is_merge boolean)
returns table (
  row_no int, entity_key text, attributes jsonb, entity_id uuid, stored jsonb, is_readable boolean, problems text[])
language sql
stable
parallel safe
as $$
  with chunk as materialized (
    select c.row_no, c.entity_key, c.attributes
    from mdm._read_chunk(p_import, p_until, p_only) c
  ),
  rows as materialized (
    select c.row_no, c.entity_key, c.attributes, e.id as entity_id, mdm._unpack(e.attributes) as stored,
      case
        when jsonb_typeof(c.attributes) is distinct from 'object' then 'attributes must be a JSON object'
        when c.attributes ? 'import_cells' then c.attributes ->> 'import_error'
      end as unreadable
    from chunk c
    left join mdm._find_entities(
      p_import.tenant_id, p_import.entity_type_id, array(select distinct k.entity_key from chunk k)
    ) e on e.entity_key = c.entity_key
  ),
  registered as materialized (
    select a.attribute_key::text, a.data_type::text, mdm._conversion_of(a.data_type::text) as conversion, a.required
    from mdm.ddm_entity_type_attribute a
    where a.entity_type_id = p_import.entity_type_id
  ),
  given as materialized (
    select r.row_no, v.key, v.value, jsonb_typeof(v.value) as value_type
    from rows r
    cross join lateral jsonb_each(case when r.unreadable is null then r.attributes end) v
  ),
  problems as materialized (
    select r.row_no, r.unreadable as error
    from rows r
    where r.unreadable is not null
    union all
    select r.row_no, 'entity_key is missing'
    from rows r
    where coalesce(btrim(r.entity_key), '') = ''
      and not coalesce(r.attributes ? 'import_cells', false)
    union all
    select r.row_no, 'entity_key is longer than 1,000 bytes'
    from rows r
    where octet_length(btrim(r.entity_key)) > 1000
    union all
    select r.row_no, a.attribute_key || ' is required'
    from rows r
    join registered a on a.required
    where r.unreadable is null
      and coalesce(r.attributes -> a.attribute_key, case when p_is_merge then r.stored -> a.attribute_key end, 'null')
        = 'null'
    union all
    select g.row_no,
      case
        when a.attribute_key is null then left(g.key, 100) || ' is not an attribute of the type'
        else format('%s must be %s, got %s', a.attribute_key,
          case a.conversion
            when 'text' then 'text'
            when 'number' then 'a number'
            when 'integer' then 'a whole number'
            when 'boolean' then 'true or false'
            when 'date' then 'a date (YYYY-MM-DD)'
            when 'timestamp' then 'a timestamp (YYYY-MM-DDTHH:MM:SS)'
            when 'json' then case a.data_type
              when 'json' then 'JSON'
              when 'money' then 'an amount without a currency, or JSON'
              else format('JSON (imports take %s as JSON)', a.data_type)
            end
            else 'blank, because imports do not know its data type'
          end,
          to_jsonb(left(
            coalesce(g.value ->> 'import_error', 'error: ' || (g.value ->> 'error'), g.value #>> '{}'), 100)))
      end
    from given g
    left join registered a on a.attribute_key = g.key
    where g.value_type <> 'null'
      and case a.conversion
        when 'text' then case g.value_type
          when 'array' then jsonb_path_exists(g.value, 'strict $[*] ? (@.type() != "string")')
          else g.value_type <> 'string'
        end
        when 'number' then g.value_type <> 'number'
        when 'integer' then case g.value_type when 'number' then scale(g.value::numeric) > 0 else true end
        when 'boolean' then g.value_type <> 'boolean'
        when 'date' then g.value_type <> 'string' or not mdm._is_moment(g.value #>> '{}', 'date')
        when 'timestamp' then g.value_type <> 'string' or not mdm._is_moment(g.value #>> '{}', 'timestamp')
        when 'json' then g.value_type = 'object' and g.value ? 'import_error'
        else true
      end
  )
  select r.row_no, r.entity_key, r.attributes, r.entity_id, r.stored, r.unreadable is null, p.errors
  from rows r
  left join (select p.row_no, array_agg(p.error) as errors from problems p group by p.row_no) p on p.row_no = r.row_no;
$$;

-- Returns the rows of a chunk with their stored entities, and everything that is wrong with each.
create or replace function mdm._validate_chunk(
  p_import mdm.aa_import,
  p_until int,
  p_is_merge boolean,
  p_dry_run boolean)
returns table (row_no int, entity_key text, attributes jsonb, entity_id uuid, stored jsonb, error text)
language sql
as $$
  with recursive rows as materialized (
    select c.row_no, c.entity_key, c.attributes, c.entity_id, c.stored, c.is_readable, c.problems
    from mdm._check_values(p_import, p_until, null, p_is_merge) c
  ),
  problems as materialized (
    select r.row_no, unnest(r.problems) as error
    from rows r
    where r.problems is not null
  ),
  referenced as materialized (
    select r.row_no, a.attribute_key, a.type_id, f.key
    from mdm._references_of(p_import.entity_type_id) a
    join rows r on r.is_readable
    cross join lateral mdm._referenced_keys(r.attributes -> a.attribute_key) f (key)
  ),
  existing as materialized (
    select t.type_id, e.entity_key as key
    from (select f.type_id, array_agg(distinct f.key) as keys from referenced f group by f.type_id) t
    cross join lateral mdm._find_entities(p_import.tenant_id, t.type_id, t.keys) e
  ),
  -- References to entities that do not exist yet, each with the row that will create it, if any.
  unresolved as materialized (
    select f.row_no, f.attribute_key, f.key, (
      select l.target_row_no
      from mdm.aa_import_link l
      cross join lateral (
        select mdm._staged_key(t.entity_key, t.entity_id) as key, t.status
        from mdm.aa_import_row t
        where t.import_id = p_import.id
          and t.row_no = l.target_row_no
        offset 0) t
      where l.import_id = p_import.id
        and l.row_no = f.row_no
        and f.type_id = p_import.entity_type_id
        and t.key = f.key
        and (t.status = 'pending' or (t.status = 'imported' and p_dry_run))
      limit 1) as target_row_no
    from referenced f
    where not exists (select from existing e where e.type_id = f.type_id and e.key = f.key)
  ),
  dependents as materialized (
    select jsonb_object_agg(d.target_row_no, d.row_nos) as by_target
    from (
      select u.target_row_no, jsonb_agg(u.row_no) as row_nos
      from unresolved u
      where u.target_row_no is not null
      group by u.target_row_no) d
  ),
  rejected as (
    select p.row_no from problems p
    union
    select u.row_no from unresolved u where u.target_row_no is null
    union
    select jsonb_array_elements(d.by_target -> x.row_no::text)::int
    from rejected x
    cross join dependents d
  ),
  errors as (
    select p.row_no, p.error from problems p
    union
    select u.row_no, format('%s: there is no entity %s', u.attribute_key, left(u.key, 100))
    from unresolved u
    left join rejected x on x.row_no = u.target_row_no
    where u.target_row_no is null
      or x.row_no <> u.row_no
  )
  select r.row_no, r.entity_key, r.attributes, r.entity_id, r.stored, e.error
  from rows r
  left join (
    select e.row_no, left(string_agg(e.error, '; ' order by e.error), 2000) as error
    from errors e
    group by e.row_no
  ) e on e.row_no = r.row_no;
$$;

-- Decides the outcome of each row of a chunk, and the attributes that its entity gets.
-- After a replay, later imports may already have written an entity. The result is as if they had come last: one that
-- replaced the entity supersedes the row, and one that merged keeps its attributes.
create or replace function mdm._plan_chunk(p_import mdm.aa_import, p_until int, p_is_merge boolean, p_dry_run boolean)
returns table (
  row_no int, entity_key text, entity_id uuid, attributes jsonb, stored jsonb, patch jsonb, result jsonb, outcome text,
  error text)
language sql
as $$
  with later as materialized (
    select mdm._later_imports(p_import) as merges_by_id
  ),
  patched as materialized (
    select v.row_no, v.entity_key, v.entity_id, v.attributes, v.stored, v.error, w.is_replaced,
      case
        when v.error is null then coalesce((v.attributes - w.keys) || coalesce(w.kept, '{}'), v.attributes)
      end as patch
    from later l
    cross join mdm._validate_chunk(p_import, p_until, p_is_merge, p_dry_run) v
    cross join lateral (
      select bool_or(l.merges_by_id -> o.import_id::text = 'false') as is_replaced,
        array_agg(k.key) as keys,
        jsonb_object_agg(k.key, v.stored -> k.key) filter (where v.stored ? k.key) as kept
      from (
        select r.import_id, r.attributes, r.status
        from mdm.aa_import_row r
        where r.entity_id = v.entity_id
          and l.merges_by_id is not null
        offset 0) o
      left join lateral jsonb_object_keys(case when o.status = 'imported' then o.attributes end) k (key) on true
      where l.merges_by_id ? o.import_id::text
        and o.status = 'imported') w
  )
  select p.row_no, p.entity_key, p.entity_id, p.attributes, p.stored, p.patch, r.result,
    case
      when p.error is not null then 'rejected'
      when p.entity_id is null then 'new'
      when p.is_replaced then 'superseded'
      when r.result = p.stored then 'unchanged'
      else 'changed'
    end,
    p.error
  from patched p
  cross join lateral (select case when p_is_merge then coalesce(p.stored, '{}') || p.patch else p.patch end) r (result);
$$;

-- Adds the counts and sample changes of a chunk to those of its import.
create or replace function mdm._add_import_progress(p_import_id uuid, p_chunk jsonb, p_max_changes int)
returns void
language sql
as $$
  update mdm.aa_import_state s
  set progress = (
    select jsonb_object_agg(c.key, (s.progress ->> c.key)::bigint + (p_chunk ->> c.key)::bigint)
    from unnest(array['new', 'changed', 'unchanged', 'superseded', 'erased']) c (key)
  ) || jsonb_build_object(
    'erased_attributes', (
      select coalesce(jsonb_agg(distinct e.value order by e.value), '[]')
      from jsonb_array_elements((s.progress -> 'erased_attributes') || (p_chunk -> 'erased_attributes')) e),
    'changes', jsonb_path_query_array(
      (s.progress -> 'changes') || (p_chunk -> 'changes'), '$[0 to $n - 1]', jsonb_build_object('n', p_max_changes)))
  where s.import_id = p_import_id;
$$;

-- Truncates a value for the report of an import.
create or replace function mdm._shorten_value(p_value jsonb)
returns jsonb
language sql
immutable
parallel safe
as $$
  select case
    when length(p_value #>> '{}') > 100 then to_jsonb(left(p_value #>> '{}', 100) || '...')
    else p_value
  end;
$$;

-- Stores the new and changed entities of a chunk unless p_dry_run, and marks and counts its rows.
-- Writes ddm_entity (in key order, against deadlocks), aa_import_row and aa_import_state.
create or replace function mdm._apply_chunk(
  p_import mdm.aa_import,
  p_until int,
  p_dry_run boolean,
  out o_imported int,
  out o_rejected int)
language plpgsql
set enable_nestloop = off
set jit = off
as $$
declare
  c_max_changes constant int := 10;
  c_skipped constant text := 'a trigger on mdm.ddm_entity skipped the entity';
  v_is_merge boolean := (select s.is_merge from mdm.aa_import_state s where s.import_id = p_import.id);
  v_progress jsonb;
  v_inserted int;
  v_later_rows jsonb[];
  v_row jsonb;
begin
  with planned as materialized (
    select p.row_no, p.entity_key, p.entity_id, p.attributes, p.stored, p.patch, p.result, p.outcome, p.error
    from mdm._plan_chunk(p_import, p_until, v_is_merge, p_dry_run) p
  ),
  written as materialized (
    insert into mdm.ddm_entity as e (tenant_id, entity_type_id, entity_key, attributes)
    select p_import.tenant_id, p_import.entity_type_id, p.entity_key, p.result
    from planned p
    where p.outcome in ('new', 'changed')
      and not p_dry_run
    order by p.entity_key
    on conflict (tenant_id, entity_type_id, entity_key) do update
    -- A merge patches the locked row, so that it keeps a concurrent edit of another attribute.
    set attributes = case
        when v_is_merge then e.attributes || coalesce(
          (select jsonb_object_agg(p.entity_key, p.patch) from planned p where p.error is null) -> excluded.entity_key,
          excluded.attributes)
        else excluded.attributes
      end,
      updated_at = clock_timestamp()
    returning e.id, e.entity_key
  ),
  -- The entity of a skipped update exists, so no reference dangles, and the rest of the chunk can stay.
  judged as (
    select p.row_no, p.outcome, p.attributes, coalesce(w.id, p.entity_id) as entity_id,
      case
        when p.outcome = 'changed' and not p_dry_run and w.id is null
          and p.entity_id not in (select o.id from written o)  -- a trigger may have changed its key
          then c_skipped
        else p.error
      end as error
    from planned p
    left join written w on w.entity_key = p.entity_key
  ),
  results as materialized (
    select j.row_no, j.error,
      case when j.error is null then j.outcome else 'rejected' end as outcome,
      case when j.error is null then 'imported' else 'rejected' end as status,
      case when j.error is null then j.attributes end as attributes,
      case when j.error is null then j.entity_id end as entity_id
    from judged j
  ),
  marked as (
    update mdm.aa_import_row r
    set status = x.status::mdm.import_row_status,
      error = x.error,
      attributes = coalesce(x.attributes, r.attributes),
      entity_id = coalesce(x.entity_id, r.entity_id)
    from results x
    where r.import_id = p_import.id
      and r.row_no > p_import.last_row_no
      and r.row_no <= p_until
      and r.row_no = x.row_no
  ),
  changes as materialized (
    select p.row_no, p.entity_key, k.key, coalesce(p.stored -> k.key, 'null') as old,
      coalesce(p.result -> k.key, 'null') as new
    from planned p
    cross join lateral jsonb_object_keys(p.stored || p.result) k (key)
    where p.outcome = 'changed'
      and p.row_no not in (select x.row_no from results x where x.error is not null)
      and coalesce(p.stored -> k.key, 'null') <> coalesce(p.result -> k.key, 'null')
  )
  select count(*) filter (where x.error is null),
    count(x.error),
    (select count(*) from written) - count(*) filter (
      where x.outcome = 'changed' and x.entity_id in (select w.id from written w)),
    array_agg(to_jsonb(x)) filter (where x.row_no > p_until),
    jsonb_build_object(
      'new', count(*) filter (where x.outcome = 'new'),
      'changed', count(*) filter (where x.outcome = 'changed'),
      'unchanged', count(*) filter (where x.outcome = 'unchanged'),
      'superseded', count(*) filter (where x.outcome = 'superseded'),
      'erased', (select count(*) from changes c where c.new = 'null'),
      'erased_attributes', to_jsonb(array(select distinct c.key from changes c where c.new = 'null')),
      'changes', to_jsonb(array(
        select jsonb_build_object(
          'row', c.row_no, 'key', c.entity_key, 'attribute', c.key,
          'old', mdm._shorten_value(c.old), 'new', mdm._shorten_value(c.new))
        from changes c
        order by c.row_no, c.key
        limit c_max_changes)))
  into o_imported, o_rejected, v_inserted, v_later_rows, v_progress
  from results x;

  if not p_dry_run and v_inserted < (v_progress ->> 'new')::int then
    perform mdm._refuse('23000', c_skipped, null,
      'Repeat the chunk with fewer rows, and reject the row with p_reject.');
  end if;

  foreach v_row in array coalesce(v_later_rows, '{}') loop
    update mdm.aa_import_row r
    set status = (v_row ->> 'status')::mdm.import_row_status,
      error = v_row ->> 'error',
      attributes = coalesce(nullif(v_row -> 'attributes', 'null'), r.attributes),
      entity_id = coalesce((v_row ->> 'entity_id')::uuid, r.entity_id)
    where r.import_id = p_import.id
      and r.row_no = (v_row ->> 'row_no')::int;
  end loop;
  perform mdm._add_import_progress(p_import.id, v_progress, c_max_changes);
end
$$;

-- Rejects a row that the database refuses, and returns 1 if it was pending.
-- A row is stored together with the later rows that it refers to, so the refusal may have been meant for one of those.
create or replace function mdm._reject_import_row(p_import mdm.aa_import, p_row_no int, p_reason text)
returns int
language plpgsql
as $$
declare
  v_needs_others boolean := (select count(*) > 1 from mdm._read_chunk(p_import, p_row_no, null));
begin
  update mdm.aa_import_row r
  set status = 'rejected',
    error = left(concat(case when v_needs_others then 'this row or one that it refers to: ' end, p_reason), 2000)
  where r.import_id = p_import.id
    and r.row_no = p_row_no
    and r.status = 'pending';
  return found::int;
end
$$;
