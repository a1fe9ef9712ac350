-- Enqueues bulk_import when an upload is complete. The trigger is created only on our stand-in; a platform may add it
-- to its own table.
do $$
begin
  if exists (
    select
    from pg_catalog.pg_class c
    where c.oid = 'mdm.aa_import'::regclass
      and c.relowner = 'mdm_platform'::regrole
      and not exists (
        select from pg_catalog.pg_trigger t where t.tgrelid = c.oid and t.tgname = 'aa_import_bulk_import'))
  then
    create trigger aa_import_bulk_import
      after insert or update of status on mdm.aa_import
      for each row
      execute function mdm.enqueue_bulk_import();
  end if;
end
$$;
