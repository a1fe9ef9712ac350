-- Tells a platform's outbox how the copy of its event has ended.
create or replace function mdm.report_fed_event()
returns trigger
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  c_table constant regclass := mdm._fed_outbox();
begin
  if c_table is not null then
    perform mdm.require_visible_table(c_table, '{select, update}');
    execute format('update %s set status = %L where id = ($1).platform_event_id', c_table,
      case when exists (select from mdm.aa_webhook_delivery d where d.event_id = new.id and d.status = 'dlq')
        then 'failed' else 'dispatched' end)
    using new;
  end if;
  return null;
end
$$;

comment on function mdm.report_fed_event() is
  'Row trigger that mdm.feed_outbox creates on aa_outbox_event. Sets the status of the platform''s event to dispatched '
  'or failed. Runs as the schema owner.';
