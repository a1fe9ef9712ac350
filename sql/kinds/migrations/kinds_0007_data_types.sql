-- The stand-in for attributes also accepts the platform's data types. A check that somebody has changed stays.
call pg_temp.migrate('kinds_0007_data_types', $migration$

call pg_temp.if_stand_in('mdm.ddm_entity_type_attribute', $$
  do $do$
  begin
    if exists (
      select
      from pg_catalog.pg_constraint k
      where k.conrelid = 'mdm.ddm_entity_type_attribute'::regclass
        and k.conname = 'ddm_entity_type_attribute_data_type_check'
        and pg_get_constraintdef(k.oid) like
          '%ARRAY[''text''::text, ''number''::text, ''boolean''::text, ''date''::text, ''timestamp''::text]%')
    then
      call pg_temp.lock_table('mdm.ddm_entity_type_attribute');
      alter table mdm.ddm_entity_type_attribute
        drop constraint ddm_entity_type_attribute_data_type_check,
        add constraint ddm_entity_type_attribute_data_type_check check (
          data_type in ('text', 'number', 'boolean', 'date', 'timestamp', 'string', 'integer', 'decimal', 'datetime',
            'enum', 'multi_enum', 'reference', 'multi_reference', 'money', 'json'));
    end if;
  end
  $do$;
  comment on column mdm.ddm_entity_type_attribute.data_type is
    'The type of its values, such as text, integer, decimal or date. Imports convert values to this type.';
$$);

$migration$);
