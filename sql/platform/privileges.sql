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
