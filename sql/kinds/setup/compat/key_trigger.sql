-- Before 0.17.0, the trigger of our stand-in for ddm_entity did not fire for a changed key, unless somebody had
-- replaced it. Extending it needs a lock that an index build may hold for hours, so the upgrade does not insist.
-- Our default vectors lack the key, and mdm.set_search_vector_function accepts no function until this has succeeded.
do $$
declare
  c_role constant name := current_user;
  v_trigger record;
begin
  call pg_temp.act_as('mdm_owner');
  select t.tgname, t.tgenabled, pg_get_triggerdef(t.oid) as definition
  into v_trigger
  from pg_catalog.pg_trigger t
  where t.oid = mdm._trigger_without_key();
  if found then
    call pg_temp.act_as('mdm_platform');
    -- Waiting for the first lock, as beside an index build, holds up no writer.
    call pg_temp.lock_table('mdm.ddm_entity', 'share update exclusive');
    call pg_temp.lock_table('mdm.ddm_entity', 'share row exclusive');
    execute regexp_replace(v_trigger.definition, '^CREATE (.*?) ON ', E'CREATE OR REPLACE \\1, entity_key ON ');
    -- Replacing a trigger has reset when it fires.
    call pg_temp.act_as('mdm_entity_owner');
    execute format('alter table mdm.ddm_entity %s trigger %I',
      case v_trigger.tgenabled
        when 'D' then 'disable' when 'A' then 'enable always' when 'R' then 'enable replica' else 'enable'
      end,
      v_trigger.tgname);
  end if;
  call pg_temp.act_as(c_role);
exception
  when lock_not_available or deadlock_detected then
    raise warning 'mdm.ddm_entity is busy, so its trigger does not yet update the search vector of a changed key'
      using hint = 'Migrate again when its index builds and long transactions have ended. See '
        'docs/built-in-jobs/search.md#follow-changed-keys.';
end
$$;
