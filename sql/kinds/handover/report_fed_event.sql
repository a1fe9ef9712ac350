-- Tells a platform's outbox how the copy of its event has ended.
create or replace function mdm.report_fed_event()
returns trigger
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  c_table constant regclass := mdm._fed_outbox();
  v_status text := 'failed';
  v_sets_time boolean := false;
begin
  if c_table is not null then
    perform mdm.require_visible_table(c_table, '{select, update}');
    if not exists (select from mdm.aa_webhook_delivery d where d.event_id = new.id and d.status = 'dlq') then
      v_status := 'dispatched';
      -- The column or the grant may be missing, as in a feed that is older than the column.
      v_sets_time := case when mdm._has_time_column(c_table, 'dispatched_at')
        then has_column_privilege(c_table, 'dispatched_at', 'update') else false end;
    end if;
    execute format('update %s set status = %L %s where id = ($1).platform_event_id', c_table, v_status,
      case when v_sets_time then ', dispatched_at = ($1).dispatched_at' end)
    using new;
  end if;
  return null;
end
$$;

comment on function mdm.report_fed_event() is
  'Row trigger that mdm.feed_outbox creates on aa_outbox_event. Sets the status of the platform''s event to dispatched '
  'or failed, and the dispatched_at of a dispatched one if it may. Runs as the schema owner.';
