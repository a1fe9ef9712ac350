-- Lets a key with an ISO date find the entity that is stored under 31.01.2026, by adding that to the row's spellings.
-- With slashes, the order of day and month would be unknown. Even 03.04.2026 may have been read as 4 March, so an
-- entity whose attribute has another date is left alone. The file reader could stage the spelling, but every row with
-- a date in its key would then be written again.
create or replace function mdm._add_dotted_spellings(p_import mdm.aa_import)
returns void
language plpgsql
as $$
declare
  v_attributes text[] := array(
    select c.entry ->> 1
    from mdm.aa_import_state s
    cross join lateral jsonb_path_query(s.source, 'strict $.columns[*]', '{}', true) c (entry)
    where s.import_id = p_import.id
      and s.source -> 'key' @> (c.entry -> 0)
      and c.entry ->> 2 in ('date', 'timestamp'));
begin
  if v_attributes = '{}' then
    return;
  end if;
  -- Few types have such keys. Unless the import is small beside its type, reading all keys is the cheapest way to tell.
  if not mdm._has_more_entities(p_import.tenant_id, p_import.entity_type_id,
    10 * (select count(*) from mdm.aa_import_row r where r.import_id = p_import.id))
  then
    perform
    from mdm._list_entities(p_import.tenant_id, p_import.entity_type_id) e
    where e.entity_key like '%__.__.____%'
    limit 1;
    if not found then
      return;
    end if;
  end if;

  with given as materialized (
    select r.row_no, r.entity_key, coalesce(r.attributes -> 'import_key_spellings' ->> 1, r.entity_key) as plain_key
    from mdm.aa_import_row r
    where r.import_id = p_import.id
      and r.status = 'pending'
  ),
  dotted as materialized (
    select g.row_no, d.key
    from given g
    cross join regexp_replace(g.plain_key, '(?<![^|])([0-9]{4})-([0-9]{2})-([0-9]{2})(?:T00:00:00)?(?![^|])',
      E'\\3.\\2.\\1', 'g') d (key)
    left join mdm._find_entities(p_import.tenant_id, p_import.entity_type_id,
      array(select distinct k.plain_key from given k order by 1)) e on e.entity_key = g.plain_key
    where e.id is null
      and d.key not in (g.entity_key, g.plain_key)
  ),
  named as materialized (
    select d.row_no, d.key, s.entity_key
    from dotted d
    join mdm._find_spellings(p_import.tenant_id, p_import.entity_type_id,
      array(select distinct k.key from dotted k order by 1), false) s
      on mdm._fold_key(s.entity_key) = mdm._fold_key(d.key)
  ),
  stored as (
    select n.row_no, n.key, array_agg(e.attributes) as attributes
    from named n
    join mdm._find_entities(p_import.tenant_id, p_import.entity_type_id,
      array(select distinct k.entity_key from named k order by 1)) e on e.entity_key = n.entity_key
    group by n.row_no, n.key
  )
  update mdm.aa_import_row r
  set attributes = r.attributes || jsonb_build_object('import_key_spellings',
    coalesce(r.attributes -> 'import_key_spellings', jsonb_build_array(r.entity_key, r.entity_key)) || to_jsonb(s.key))
  from stored s
  where r.import_id = p_import.id
    and r.row_no = s.row_no
    and not exists (
      select
      from unnest(s.attributes) e (attributes)
      cross join unnest(v_attributes) a (key)
      where substring(e.attributes ->> a.key from '^[0-9]{4}-[0-9]{2}-[0-9]{2}') <> left(r.attributes ->> a.key, 10));
end
$$;
