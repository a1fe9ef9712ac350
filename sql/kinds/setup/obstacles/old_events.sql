-- Finds the history in a platform's own outbox. We post every event without dispatched_at, a column that the platform
-- may only just have added. A status says whether an event is still to be posted. Without one, only its age does.
do $add$ begin perform set_config('mdm.checks_of_kinds', current_setting('mdm.checks_of_kinds') || $check$

do $$
declare
  c_columns constant name[] := array(
    select a.attname from pg_catalog.pg_attribute a where a.attrelid = to_regclass('mdm.aa_outbox_event'));
  -- New events get the default, so that means pending too.
  c_default constant text := (
    select nullif(lower(substring(pg_get_expr(d.adbin, d.adrelid) from '[^'']+')), 'pending')
    from pg_catalog.pg_attribute a
    join pg_catalog.pg_attrdef d on d.adrelid = a.attrelid and d.adnum = a.attnum
    where a.attrelid = to_regclass('mdm.aa_outbox_event') and a.attname = 'status');
  c_is_history constant text := concat_ws(' and ',
    case when 'dispatched_at' = any (c_columns) then 'dispatched_at is null' end,
    case when 'planned_at' = any (c_columns) then 'planned_at is null' end,
    case when 'status' = any (c_columns)
      then format('lower(status::text) not in (%s)', concat_ws(', ', '''pending''', quote_literal(c_default)))
      else 'created_at < now() - interval ''168 hours''' end);
  v_count bigint;
begin
  if current_setting('mdm.has_kinds')::boolean
    or not current_setting('mdm.platform')::jsonb @> '[{"table": "aa_outbox_event", "is_stand_in": false}]'
  then
    return;
  end if;
  begin
    execute 'select count(*) from mdm.aa_outbox_event where ' || c_is_history into v_count;
  exception
    -- Other checks name a missing column, privilege or policy.
    when others then
      if not jsonb_path_exists(current_setting('mdm.obstacles')::jsonb, '$[*] ? (@.stops != "never")') then
        raise;
      end if;
  end;
  if v_count > 0 then
    perform set_config('mdm.obstacles', (current_setting('mdm.obstacles')::jsonb || jsonb_build_object(
      'kinds', array['outbox_dispatch'],
      'problem', format('mdm.aa_outbox_event has old events that would be posted again (%s where %s). Let your '
        'dispatcher post those that are due, and stop it. Then set dispatched_at in the old ones, which lets our '
        'retention delete them. To keep them, see "Set your own tables aside" in the manual.', v_count, c_is_history),
      'example', format('update mdm.aa_outbox_event set dispatched_at = created_at where %s;', c_is_history),
      'stops', 'always'))::text, true);
  end if;
end
$$;

$check$, false); end $add$;
