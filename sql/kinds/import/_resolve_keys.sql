-- Of several rows for one entity the last counts, even if it is rejected later.
create or replace function mdm._resolve_keys(p_import mdm.aa_import)
returns void
language sql
as $$
  with matched as materialized (
    select r.row_no, coalesce(m.entity_key, mdm._clean_text(r.entity_key)) as key, m.entity_id, m.is_ambiguous, m.row_no is null as is_new
    from mdm.aa_import_row r
    left join mdm._match_keys(p_import, p_import.entity_type_id, null) m on m.row_no = r.row_no
    where r.import_id = p_import.id
      and r.status = 'pending'
  ),
  resolved as materialized (
    select m.row_no, m.key, m.entity_id,
      case
        when m.is_ambiguous then 'entity_key matches several entities: spell it exactly like one of them'
        when m.key <> '' and m.row_no < max(m.row_no) over entity then format('row %s has the same entity_key', max(m.row_no) over entity)
      end as error
    from matched m
    window entity as (partition by m.is_ambiguous, case when m.is_new then lower(m.key) else m.key end)
  )
  update mdm.aa_import_row r
  set status = case when k.error is null then r.status else 'rejected' end,
    error = k.error,
    entity_key = case when k.error is null then k.key else r.entity_key end,
    entity_id = case when k.error is null and k.key <> btrim(k.key) then k.entity_id end
  from resolved k
  where r.import_id = p_import.id
    and r.row_no = k.row_no
    and (k.error is not null or k.key <> mdm._staged_key(r.entity_key, r.entity_id));
$$;

comment on function mdm._resolve_keys(mdm.aa_import) is
  'Gives each pending row the key of its entity, and rejects duplicate and ambiguous keys. Private.';
