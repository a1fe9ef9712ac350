-- Finds an application's views and functions that depend on a public function which compat/drop_obsolete.sql drops.
do $$
declare
  c_successors constant jsonb := '{"get_value_parts(text)": "find_values"}'::jsonb
    || coalesce(nullif(current_setting('mdm.removed_of_kinds', true), ''), '{}')::jsonb;
begin
  perform set_config('mdm.obstacles', (current_setting('mdm.obstacles')::jsonb || coalesce(jsonb_agg(o), '[]'))::text,
    true)
  from (
    select null as kinds, 'always' as stops,
      format('%s calls mdm.%s, which this release removes. Let it call mdm.%s instead, or drop it.',
        regexp_replace(pg_describe_object(d.classid, d.objid, 0), '^rule _RETURN on ', ''),
        split_part(f.signature, '(', 1), f.successor) as problem
    from jsonb_each_text(c_successors) f (signature, successor)
    join pg_catalog.pg_depend d
      on d.refclassid = 'pg_catalog.pg_proc'::regclass and d.refobjid = to_regprocedure('mdm.' || f.signature)
    order by problem) o;
end
$$;
