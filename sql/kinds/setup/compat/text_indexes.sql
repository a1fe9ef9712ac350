-- Before 0.11.0, a sortable integer or decimal got an index on its text. Queries may rely on that index, and have none
-- while it is rebuilt. So the operator chooses the time.
do $$
declare
  v_attribute record;
begin
  begin
    perform mdm.require_visible_rows('{ddm_entity_type, ddm_entity_type_attribute}');
  exception
    -- The preflight has warned of this policy. It may also make the query fail, and that must not stop an upgrade.
    when sqlstate 'MJ007' then return;
  end;
  for v_attribute in
    select a.entity_type_id, a.attribute_key, d.index_name
    from mdm.ddm_entity_type_attribute a
    cross join lateral mdm._attribute_index(a.entity_type_id, a.attribute_key) d
    where a.sortable
      and mdm._conversion_of(a.data_type::text) in ('number', 'integer')
      and a.data_type::text <> 'number'
      and pg_get_indexdef(to_regclass(format('mdm.%I', d.index_name))) not like '%::numeric%'
    order by d.index_name
  loop
    raise warning 'the index mdm.% sorts the numbers of % as text', v_attribute.index_name, v_attribute.attribute_key
      using hint = format(
        'To replace it with a numeric one, run: select mdm.enqueue_job(''index_sync'', %L, p_lock_key => %L);',
        jsonb_build_object('entity_type_id', v_attribute.entity_type_id, 'attribute_key', v_attribute.attribute_key),
        'ddm_entity');
  end loop;
end
$$;
