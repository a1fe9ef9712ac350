-- Enqueues outbox_dispatch when events are written. The trigger is created only on our stand-in; a platform may add it
-- to its own table.
do $$
begin
  if exists (
    select
    from pg_catalog.pg_class c
    where c.oid = 'mdm.aa_outbox_event'::regclass
      and c.relowner = 'mdm_platform'::regrole
      and not exists (
        select from pg_catalog.pg_trigger t where t.tgrelid = c.oid and t.tgname = 'aa_outbox_event_dispatch'))
  then
    create trigger aa_outbox_event_dispatch
      after insert on mdm.aa_outbox_event
      for each statement
      execute function mdm.enqueue_outbox_dispatch();
  end if;
end
$$;
