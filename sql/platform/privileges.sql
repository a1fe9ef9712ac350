-- Grants what the contract needs on the tables that exist. The preflight runs this for a platform's own tables, and the
-- repeatable phase again for the stand-ins that the migrations have created.
do $$
declare
  v_need record;
begin
  for v_need in
    select e.entry, c.relname, c.relowner
    from jsonb_array_elements(current_setting('mdm.contract')::jsonb) e (entry)
    left join pg_catalog.pg_class c on c.oid = to_regclass('mdm.' || (e.entry ->> 'table'))
    where e.entry ? 'table'
      and not e.entry ? 'optional'
  loop
    if v_need.relname is null then
      -- mdm_platform is going to create the stand-in, with its foreign keys.
      perform pg_temp.need('mdm_platform', jsonb_build_object(r.name, '{"references": []}'::jsonb))
      from jsonb_array_elements_text(v_need.entry -> 'references') r (name);
      continue;
    end if;
    perform pg_temp.need('mdm_owner', jsonb_build_object(v_need.relname, jsonb_strip_nulls(jsonb_build_object(
      'select', '[]'::jsonb,
      'insert', v_need.entry -> 'insert',
      'update', v_need.entry -> 'update',
      'delete', v_need.entry -> 'delete'))));
    if v_need.relowner = to_regrole('mdm_platform') then
      perform pg_temp.need('mdm_owner', jsonb_build_object(v_need.relname, coalesce(v_need.entry -> 'stand_in', '{}')));
    end if;
  end loop;
end
$$;

-- A view with security_invoker reads its tables as mdm_owner, which therefore needs the same privileges on those.
-- The catalog does not say which column is which, so grants on single columns count as the platform's own choice.
do $$
declare
  c_owner constant name := pg_temp.role_for('mdm_owner');
  v_need record;
begin
  for v_need in
    select distinct t.id::regclass as table_id, p.privilege
    from jsonb_array_elements(current_setting('mdm.contract')::jsonb) e (entry)
    join pg_catalog.pg_class v on v.oid = to_regclass('mdm.' || (e.entry ->> 'table'))
    join pg_options_to_table(v.reloptions) o
      on case when o.option_name = 'security_invoker' then o.option_value::boolean end
    cross join lateral (
      select array_agg(distinct d.refobjid)
      from pg_catalog.pg_rewrite w
      join pg_catalog.pg_depend d on d.classid = w.tableoid and d.objid = w.oid and d.refclassid = v.tableoid
      where w.ev_class = v.oid and d.refobjid <> v.oid) behind (ids)
    cross join unnest(behind.ids) t (id)
    join unnest('{select, insert, update}'::text[]) p (privilege)
      on p.privilege = 'select' or e.entry ? p.privilege and cardinality(behind.ids) = 1
    where not e.entry ? 'optional'
      and not has_any_column_privilege(c_owner, t.id, p.privilege)
      and has_table_privilege(t.id, p.privilege || ' with grant option')
  loop
    execute format('grant %s on %s to %I', v_need.privilege, v_need.table_id, c_owner);
  end loop;
end
$$;
