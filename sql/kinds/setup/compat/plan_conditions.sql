-- Names the platform's triggers that have a condition from the `jobrunner migrate --plan` of 0.19.0, which skips more
-- than a reindex. Only the platform may change its triggers, so this is a warning, with the statement that mends each.
-- Runs after ../update_triggers.sql. `jobrunner doctor` runs both as any login, and reads mdm.plan_conditions.
do $$
declare
  -- As PostgreSQL prints them.
  c_same_vector constant text := '(NOT (old.search_vector IS DISTINCT FROM new.search_vector))';
  c_other_row constant text := $when$((to_jsonb(old.*) - 'search_vector'::text) IS DISTINCT FROM $when$
    || $when$(to_jsonb(new.*) - 'search_vector'::text))$when$;
  c_before constant int := 2;  -- a bit of tgtype
  c_mark constant text := chr(1);
  c_quoted constant text := '''[^'']*''|"[^"]*"';
  c_parentheses constant text := format('[(][^()%s]*[)]', c_mark);
  v_trigger record;
  v_outline text;
  v_problem text;
  v_remedy text;
  v_findings jsonb[] := '{}';
begin
  for v_trigger in
    select l.trigger as name, l.statement, l.condition as ours, l.own_condition as condition, o.part, b.is_before,
      exists (
        select
        from pg_catalog.pg_attribute a
        where a.attrelid = t.tgrelid and a.attgenerated <> '' and not a.attisdropped) as has_generated_column
    from jsonb_to_recordset(current_setting('mdm.update_triggers')::jsonb)
      l (oid oid, trigger text, own_condition text, condition text, statement text)
    join pg_catalog.pg_trigger t on t.oid = l.oid
    join pg_catalog.pg_proc p on p.oid = t.tgfoid
    cross join lateral (select t.tgtype & c_before <> 0) b (is_before)
    join unnest(array[c_same_vector, c_other_row]) o (part) on strpos(l.own_condition, o.part) > 0
    where t.tgconstraint = 0
      -- The plan compared the vectors only in BEFORE triggers. That is right for the one that computes them.
      and (o.part = c_other_row or b.is_before and (p.prosrc !~* 'new[.]search_vector *:=' or exists (
        select
        from pg_catalog.pg_trigger g
        where g.tgrelid = t.tgrelid and g.tgname = 'ddm_entity_search_vector' and g.oid <> t.oid)))
    order by l.trigger
  loop
    -- The platform may have added to it with AND. With OR or any other operator, it is a condition of its own.
    v_outline := regexp_replace(replace(v_trigger.condition, v_trigger.part, c_mark), c_quoted, '', 'g');
    while v_outline ~ c_parentheses loop
      v_outline := regexp_replace(v_outline, c_parentheses, '', 'g');
    end loop;
    continue when replace(v_outline, ' AND ', '') ~ '[[:upper:]=<>]';

    v_problem := format('trigger %s %s', v_trigger.name, case
      when v_trigger.part = c_same_vector then 'skips each edit that changes the search vector'
      when v_trigger.is_before then 'cannot be restored from a dump if its table has a generated column'
      else 'also skips your own updates that change no value, or only the search vector'
    end);
    -- While the statement waits for its lock, as behind an index build, all writers wait too.
    v_remedy := format('have the table''s owner make it skip only a reindex: do $mend$ begin '
      'set local lock_timeout = ''3s''; %s end $mend$;',
      replace(v_trigger.statement, v_trigger.ours,
        replace(v_trigger.condition, v_trigger.part, format('(%s)', v_trigger.ours))));
    v_findings := v_findings || jsonb_build_object('problem', v_problem, 'remedy', v_remedy,
      'loses_data', v_trigger.part = c_same_vector or v_trigger.is_before and v_trigger.has_generated_column);
    if current_setting('mdm.is_doctor', true) is distinct from 'on' then
      raise warning '%', v_problem using hint = 'Read docs/operate/upgrades.md#to-0200, and ' || v_remedy;
    end if;
  end loop;
  perform set_config('mdm.plan_conditions', to_jsonb(v_findings)::text, true);
end
$$;
