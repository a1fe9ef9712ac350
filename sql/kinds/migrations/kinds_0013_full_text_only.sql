-- The stand-in for attributes gets an optional column. If somebody has added a column of that name, it stays as it is.
-- An existing trigger is extended here, because this transaction holds no other table that a writer could wait for.
call pg_temp.migrate('kinds_0013_full_text_only', $migration$

call pg_temp.if_stand_in('mdm.ddm_entity_type_attribute', $$
  do $do$
  declare
    c_table constant regclass := 'mdm.ddm_entity_type_attribute';
    v_trigger record;
  begin
    call pg_temp.lock_table('mdm.ddm_entity_type_attribute');
    if not exists (select from pg_catalog.pg_attribute a where a.attrelid = c_table and a.attname = 'full_text_only')
    then
      alter table mdm.ddm_entity_type_attribute add column full_text_only boolean default false;
      comment on column mdm.ddm_entity_type_attribute.full_text_only is
        'Whether searchable builds no B-tree, so that values can be long. sortable still builds one. NULL means false.';
    end if;

    select t.tgname, t.tgenabled, pg_get_triggerdef(t.oid) as definition
    into v_trigger
    from pg_catalog.pg_trigger t
    where t.tgrelid = c_table
      and t.tgname = 'ddm_entity_type_attribute_index_sync';
    if strpos(v_trigger.definition, 'full_text_only') = 0 then
      execute format('drop trigger %I on %s', v_trigger.tgname, c_table);
      execute replace(v_trigger.definition, ' UPDATE OF ', ' UPDATE OF full_text_only, ');
      execute format('alter table %s %s trigger %I', c_table,
        case v_trigger.tgenabled
          when 'D' then 'disable' when 'A' then 'enable always' when 'R' then 'enable replica' else 'enable'
        end,
        v_trigger.tgname);
    end if;
  end
  $do$;
$$);

$migration$);
