-- A superseded public function passes its direct grants on to its successor. If an application's view or function
-- depends on it, it stays and forwards to the successor, with its old parameters and result.
do $$
declare
  v_old record;
  v_role regrole;
begin
  for v_old in
    select o.oid::regprocedure as id, o.proname, o.pronargs, o.proargnames, o.proacl, n.oid::regprocedure as successor,
      n.proname as successor_name, n.provolatile, n.prosecdef, d.description like 'Forwards%' as forwards
    from pg_catalog.pg_proc o
    join pg_catalog.pg_description d on d.classoid = o.tableoid and d.objoid = o.oid
    join pg_catalog.pg_proc n on n.pronamespace = o.pronamespace and n.proowner = o.proowner
      and n.proname = substring(d.description from '^(?:Superseded by|Forwards to) mdm[.]([a-z][a-z0-9_]*)[.]$')
    where o.pronamespace = 'mdm'::regnamespace
      and o.proowner = mdm._owner()
  loop
    for v_role in select a.grantee from aclexplode(v_old.proacl) a where a.grantee <> 0 and not v_old.forwards loop
      execute format('grant execute on routine %s to %s', v_old.successor, v_role);
    end loop;
    -- From now on the successor's privileges decide.
    for v_role in select a.grantee from aclexplode(v_old.proacl) a where a.grantee not in (0, mdm._owner()) loop
      execute format('revoke all on routine %s from %s cascade', v_old.id, v_role);
    end loop;
    for v_role in
      select a.grantee
      from pg_catalog.pg_proc n, aclexplode(n.proacl) a
      where n.oid = v_old.successor and a.grantee <> 0
    loop
      execute format('grant execute on routine %s to %s', v_old.id, v_role);
    end loop;

    continue when not exists (
      select from pg_catalog.pg_depend d where d.refclassid = 'pg_catalog.pg_proc'::regclass and d.refobjid = v_old.id);
    execute format(
      'create or replace function mdm.%I(%s) returns %s language sql %s security %s '
      'set search_path = pg_catalog, pg_temp as %L',
      v_old.proname, pg_get_function_arguments(v_old.id), pg_get_function_result(v_old.id),
      case v_old.provolatile when 'v' then 'volatile' else 'stable' end,
      case when v_old.prosecdef then 'definer' else 'invoker' end,
      format('select f.%s from mdm.%I(%s) f',
        coalesce(nullif(array_to_string(v_old.proargnames[v_old.pronargs + 1:], ', f.'), ''), '*'),
        v_old.successor_name,
        (select string_agg('$' || n, ', ' order by n) from generate_series(1, v_old.pronargs) n)));
    execute format('comment on function %s is %L', v_old.id, format('Forwards to mdm.%s.', v_old.successor_name));
  end loop;
end
$$;
