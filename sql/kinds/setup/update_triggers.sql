-- Names the platform's triggers that a reindex would fire, because they may take a new search vector for an edit. Only
-- their owner knows whether that does harm, so this is no obstacle.
-- The setting mdm.update_triggers gets each trigger with the statement that makes it skip a reindex, and nothing else.
-- That statement replaces the trigger's own condition. `jobrunner migrate --plan` and compat/plan_conditions.sql read
-- the setting, and put back what must stay. For the latter, it has every update trigger with a condition.
do $$
declare
  -- It names no row, because another trigger may have changed that, and a generated column forbids it. The path is that
  -- of mdm._update_stale_vectors. Any other setting could be the caller's, but each definer replaces the path.
  c_condition constant text := $when$current_user <> 'mdm_owner' or current_setting('search_path') <> $when$
    || quote_literal('pg_catalog, pg_mdm_reindex, pg_temp');
  c_on_update constant int := 16;  -- a bit of tgtype
  c_for_each_row constant int := 1;
  c_path constant text := current_setting('search_path');
  v_triggers jsonb;
  v_fired text;
begin
  perform set_config('search_path', 'pg_catalog, pg_temp', true);  -- so that each name is printed with its schema
  select coalesce(jsonb_agg(jsonb_build_object(
      'oid', t.oid,
      'trigger', n.name,
      'own_condition', substring(pg_get_triggerdef(t.oid) from ' WHEN [(](.*)[)] EXECUTE FUNCTION '),
      'is_fired', f.is_fired,
      'condition', c_condition,
      'statement', concat(
        case t.tgconstraint when 0 then 'create or replace ' else format('drop trigger %s; create ', n.name) end,
        regexp_replace(substr(pg_get_triggerdef(t.oid), length('CREATE ') + 1), '(WHEN [(].*[)] )?EXECUTE FUNCTION ',
          format('when (%s) execute function ', c_condition)),
        -- Replacing a trigger resets when it fires.
        format('; alter table %s ', c.oid::regclass)
          || case t.tgenabled when 'A' then 'enable always' when 'R' then 'enable replica' when 'D' then 'disable' end
          || format(' trigger %I', t.tgname),
        ';')) order by t.tgname), '[]'),
    string_agg(n.name, ', ' order by t.tgname) filter (where t.tgqual is null)
  into v_triggers, v_fired
  from pg_catalog.pg_trigger t
  join pg_catalog.pg_class c on c.oid = t.tgrelid
  join pg_catalog.pg_attribute a on a.attrelid = c.oid and a.attname = 'search_vector'
  join pg_catalog.pg_proc p on p.oid = t.tgfoid
  cross join format('%I on %s', t.tgname, c.oid::regclass) n (name)
  cross join lateral (
    select t.tgenabled in ('O', 'A') and (cardinality(t.tgattr::int2[]) = 0 or a.attnum = any (t.tgattr::int2[]))
  ) f (is_fired)
  where (c.oid = to_regclass('mdm.ddm_entity')
      or pg_partition_root(c.oid) = to_regclass('mdm.ddm_entity') and t.tgtype & c_for_each_row <> 0)
    and t.tgparentid = 0
    and t.tgtype & c_on_update <> 0
    and (t.tgqual is not null or f.is_fired)
    and p.oid is distinct from to_regprocedure('mdm._set_search_vector()')
    -- PostgreSQL's own functions, such as those of foreign keys, record nothing.
    and p.pronamespace <> 'pg_catalog'::regnamespace;
  perform set_config('search_path', c_path, true);
  perform set_config('mdm.update_triggers', v_triggers::text, false);  -- the next file has its own transaction
  if v_fired is not null
    and current_setting('mdm.is_planning', true) is distinct from 'on'
    and current_setting('mdm.is_doctor', true) is distinct from 'on'
  then
    raise warning 'a reindex changes only search_vector, but fires these update triggers: %', v_fired
      using hint = 'If a trigger records versions or sends events, limit it with "update of <columns>" or a WHEN '
        'condition. See docs/built-in-jobs/platform-tables.md#keep-a-reindex-out-of-your-history.';
  end if;
end
$$;
