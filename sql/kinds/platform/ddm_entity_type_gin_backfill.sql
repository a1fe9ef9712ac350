-- Enqueues gin_backfill when a type becomes the target of external sources. The trigger is created only on our
-- stand-in; a platform may add it to its own table.
do $$
begin
  if exists (
    select
    from pg_catalog.pg_class c
    where c.oid = 'mdm.ddm_entity_type'::regclass
      and c.relowner = 'mdm_platform'::regrole
      and not exists (
        select from pg_catalog.pg_trigger t where t.tgrelid = c.oid and t.tgname = 'ddm_entity_type_gin_backfill'))
  then
    create trigger ddm_entity_type_gin_backfill
      after insert or delete or update of is_external_source_target, type_key
      on mdm.ddm_entity_type
      for each row
      execute function mdm.enqueue_gin_backfill();
  end if;
end
$$;
