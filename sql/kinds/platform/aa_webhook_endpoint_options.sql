-- Checks headers and max_concurrency when they are written. The trigger is created only on our stand-in; a platform may
-- add it to its own table.
do $$
begin
  if exists (
    select
    from pg_catalog.pg_class c
    join pg_catalog.pg_attribute h on h.attrelid = c.oid and h.attname = 'headers'
    join pg_catalog.pg_attribute m on m.attrelid = c.oid and m.attname = 'max_concurrency'
    where c.oid = 'mdm.aa_webhook_endpoint'::regclass
      and c.relowner = 'mdm_platform'::regrole
      and not exists (
        select from pg_catalog.pg_trigger t where t.tgrelid = c.oid and t.tgname = 'aa_webhook_endpoint_options'))
  then
    create trigger aa_webhook_endpoint_options
      before insert or update of url, headers, max_concurrency on mdm.aa_webhook_endpoint
      for each row
      when (new.headers is not null or new.max_concurrency is not null)
      execute function mdm.check_webhook_endpoint();
  end if;
end
$$;
