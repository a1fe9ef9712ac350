-- The one rule for keys: case, surrounding white space and Unicode form do not matter. Stored keys may already collide under this
-- rule, so the closest spelling wins. One pass over the type's keys needs no extra index on the platform's table.
create or replace function mdm._match_keys(p_import mdm.aa_import, p_type_id uuid, p_attribute_key text)
returns table (row_no int, entity_key text, entity_id uuid, is_ambiguous boolean)
language sql
stable
parallel safe
as $$
  with given as materialized (
    select r.row_no, k.key, mdm._clean_text(k.key) as clean
    from mdm.aa_import_row r
    cross join lateral (select case when p_attribute_key is null then r.entity_key else r.attributes ->> p_attribute_key end) k (key)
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
    select g.row_no, k.key, k.id,
      case
        when k.key = g.key then 0
        when k.key = btrim(g.key) then 1
        when k.key = g.clean then 2
        when mdm._clean_text(k.key) = g.clean then 3
        else 4
      end as distance
    from given g
    join known k on lower(mdm._clean_text(k.key)) = lower(g.clean)
    where g.clean <> ''
  )
  select distinct on (c.row_no) c.row_no, c.key, c.id, c.key <> max(c.key) over (partition by c.row_no, c.distance)
  from candidates c
  order by c.row_no, c.distance, c.key, c.id;
$$;

comment on function mdm._match_keys(mdm.aa_import, uuid, text) is
  'Finds the stored spelling of the key of each pending row, or of the reference in p_attribute_key. Returns no row for a new key. Private.';
