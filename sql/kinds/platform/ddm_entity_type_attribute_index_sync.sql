-- Enqueues index_sync when an attribute's index settings change. The trigger is created only on our stand-in; a
-- platform may add it to its own table.
do $$
declare
  c_optional_column constant text := (
    select 'full_text_only,'
    from pg_catalog.pg_attribute a
    where a.attrelid = 'mdm.ddm_entity_type_attribute'::regclass
      and a.attname = 'full_text_only');
begin
  if exists (
    select
    from pg_catalog.pg_class c
    where c.oid = 'mdm.ddm_entity_type_attribute'::regclass
      and c.relowner = 'mdm_platform'::regrole
      and not exists (
        select from pg_catalog.pg_trigger t
        where t.tgrelid = c.oid and t.tgname = 'ddm_entity_type_attribute_index_sync'))
  then
    execute format('
      create trigger ddm_entity_type_attribute_index_sync
        after insert or delete or update of %s searchable, sortable, data_type, attribute_key, entity_type_id
        on mdm.ddm_entity_type_attribute
        for each row
        execute function mdm.enqueue_index_sync()', c_optional_column);
  end if;
end
$$;
