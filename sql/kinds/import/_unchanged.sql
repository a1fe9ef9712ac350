-- The short way through a chunk. Most rows of a nightly file are stored already, and comparing a whole row costs far
-- less than checking its cells one by one. A row that is not recognised here takes the general way in _validation.sql.
-- So this file may miss an unchanged row, but must never call one unchanged that the general way would not.
--
-- Equal is not valid: a stored 2021-02-30 must be rejected once its attribute is a date. So equality only settles plain
-- values, as _plain_values.sql describes them. A column that the file reader does not call plain is loose.

-- Returns whether a row's values for these attributes are valid, and stored already. It converts them one by one.
create or replace function mdm._has_stored_cells(
  p_attributes jsonb,
  p_stored jsonb,
  p_keys text[],
  p_conversions text[])
returns table (has_all boolean)
language sql
stable
parallel safe
as $$
  select not exists (
    select
    from (
      select a.key, a.conversion,
        case
          when mdm._needs_conversion(g.value, a.conversion) then mdm._convert_value(g.value, a.conversion)
          else g.value
        end as value
      from unnest(p_keys, p_conversions) a (key, conversion)
      -- Here, "offset 0" has each expression evaluated once.
      cross join lateral (select p_attributes -> a.key offset 0) g (value)
      where g.value is not null
      offset 0) v
    where v.value <> coalesce(p_stored -> v.key, 'null')
      or mdm._is_invalid(v.value, v.conversion));
$$;

-- Splits the pending rows of a chunk into those that are valid and would not change their entities, and the others.
-- The chunk ends at o_until, which is early if it has p_max_others of those. o_others is NULL if the import has no
-- short way, and then stands for all rows.
create or replace function mdm._find_unchanged(
  p_import mdm.aa_import,
  p_until int,
  p_is_merge boolean,
  p_max_others int,
  out o_until int,
  out o_row_nos int[],
  out o_keys text[],
  out o_entity_ids uuid[],
  out o_others int[])
language plpgsql
stable
parallel safe
set enable_nestloop = on
set enable_sort = off
set jit = off
as $$
declare
  c_plain constant jsonb := mdm._plain_columns(p_import.id);
  c_has_references constant boolean := exists (select from mdm._references_of(p_import.entity_type_id));
  -- Among rows that are mostly new or changed, comparing would cost more than it saves.
  c_compares constant boolean := (
    select s.progress -> 'last_chunk' -> 'is_mostly_unchanged' is distinct from 'false'
    from mdm.aa_import_state s
    where s.import_id = p_import.id);
  v_columns text[];
  v_required text[];
  v_loose text[];
  v_conversions text[];  -- of the loose columns
  v_are_plain jsonpath;  -- their values in a row
begin
  select coalesce(array_agg(a.attribute_key) filter (where c_plain ? a.attribute_key), '{}'),
    array_agg(a.attribute_key) filter (where a.required),
    coalesce(array_agg(a.attribute_key) filter (where not c_plain -> a.attribute_key ? c.conversion), '{}'),
    array_agg(c.conversion) filter (where not c_plain -> a.attribute_key ? c.conversion)
  into v_columns, v_required, v_loose, v_conversions
  from mdm.ddm_entity_type_attribute a
  join mdm._is_live(a) live on live
  cross join mdm._conversion_of(a.data_type::text) c (conversion)
  where a.entity_type_id = p_import.entity_type_id;

  -- An attribute may have been deleted since the upload, and a replay must look at what later imports have written.
  if c_plain is null or c_plain - v_columns <> '{}' or mdm._later_imports(p_import) is not null then
    o_until := p_until;
    return;
  end if;
  v_are_plain := mdm._plain_condition(v_loose, v_conversions);

  with compared as materialized (
    select r.row_no, r.entity_key, row_number() over (order by r.row_no) as position,
      case
        when r.entity_key <> btrim(r.entity_key) or octet_length(r.entity_key) not between 1 and 1000 then null
        when case
          when e.attributes = r.attributes and r.attributes @@ v_are_plain then true
          -- The row may lack columns, have nulls for absent attributes, or need converting.
          when jsonb_typeof(e.attributes) = 'object' and jsonb_typeof(r.attributes) = 'object'
            then mdm._has_same_values(e.attributes - v_loose,
                case when p_is_merge then e.attributes || r.attributes else r.attributes end - v_loose)
              and (p_is_merge or r.attributes ?& v_loose)
              and (select s.has_all from mdm._has_stored_cells(r.attributes, e.attributes, v_loose, v_conversions) s)
        end is not true then null
        when v_required is null then e.id
        when not exists (select from unnest(v_required) k (key) where coalesce(e.attributes -> k.key, 'null') = 'null')
          then e.id
      end as entity_id,
      case when c_has_references then e.attributes end as attributes
    from (
      select o.row_no::int, o.entity_key::text, mdm._unpack(o.attributes) as attributes
      from mdm.aa_import_row o
      where o.import_id = p_import.id
        and o.row_no > p_import.last_row_no
        and o.row_no <= p_until
        and o.status = 'pending'
      order by o.row_no
      offset 0) r
    -- As in mdm._find_entities, to get the same index.
    left join lateral (
      select e.id, mdm._unpack(e.attributes) as attributes
      from mdm.ddm_entity e
      join mdm._is_live(e) live on live
      where c_compares
        and e.tenant_id = p_import.tenant_id
        and e.entity_type_id = p_import.entity_type_id
        and e.entity_key between r.entity_key and r.entity_key
      order by e.entity_key
      limit 1) e on true
  ),
  -- Rows are compared only as far as they are read, so the limits here save the work for those after the end.
  last_row as materialized (
    select c.row_no, c.position
    from compared c
    where c.entity_id is null
    offset p_max_others - 1
    limit 1
  ),
  taken as not materialized (
    select c.* from compared c limit (select l.position from last_row l)
  ),
  referenced as materialized (
    select f.row_no, a.type_id, f.key
    from mdm._references_of(p_import.entity_type_id) a
    cross join lateral (
      select t.row_no, k.key
      from taken t
      cross join lateral mdm._referenced_keys(t.attributes -> a.attribute_key) k (key)
      where t.entity_id is not null
      offset 0) f
    where a.attribute_key = any (v_columns)
  ),
  -- A full join is never a nested loop, and the array keeps the estimate small enough for a hashed "not in".
  dangling (row_no) as materialized (
    select unnest(array(
      select f.row_no
      from referenced f
      full join (
        select t.type_id, e.entity_key
        from (select k.type_id, array_agg(distinct k.key) as keys from referenced k group by k.type_id) t
        cross join lateral mdm._find_entities(p_import.tenant_id, t.type_id, t.keys) e
      ) e on e.type_id = f.type_id and e.entity_key = f.key
      where e.entity_key is null))
  )
  select coalesce((select l.row_no from last_row l), p_until),
    array_agg(t.row_no) filter (where t.is_unchanged),
    array_agg(t.entity_key) filter (where t.is_unchanged),
    array_agg(t.entity_id) filter (where t.is_unchanged),
    coalesce(array_agg(t.row_no) filter (where not t.is_unchanged), '{}')
  into o_until, o_row_nos, o_keys, o_entity_ids, o_others
  from (
    select t.row_no, t.entity_key, t.entity_id,
      t.entity_id is not null and t.row_no not in (select d.row_no from dangling d) as is_unchanged
    from taken t
    offset 0) t;
end
$$;
