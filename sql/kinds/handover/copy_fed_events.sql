-- Copies the events that a statement has made pending in a platform's outbox. No role is granted this, because its
-- argument is SQL that runs as our owner.
create or replace function mdm.copy_fed_events()
returns trigger
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_exists text;
  v_insert text;
  v_has_events boolean;
begin
  perform 'PRAGMA:disable:security_warnings';
  select s.o_exists, s.o_insert
  into v_exists, v_insert
  from mdm._copy_events_statements('new_events', case tg_op when 'INSERT' then 'true'
    else 'not exists (select from old_events o where o.id = e.id and o.status = ''pending'')' end, tg_argv[0]) s;
  execute v_exists into v_has_events;
  if v_has_events then
    execute v_insert;
  end if;
  return null;
end
$$;

comment on function mdm.copy_fed_events() is
  'Statement trigger that mdm.feed_outbox creates on a platform''s outbox. Copies its new pending events to ours. Runs '
  'as the schema owner.';
