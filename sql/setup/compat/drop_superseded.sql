-- Drops superseded functions and forwarders that nothing depends on.
do $$
declare
  v_function regprocedure;
begin
  for v_function in
    select p.oid
    from pg_catalog.pg_proc p
    where p.pronamespace = 'mdm'::regnamespace
      and p.proowner = mdm._owner()
      and obj_description(p.oid, 'pg_proc') ~ '^(Superseded by|Forwards to) mdm[.][a-z0-9_]+[.]$'
      and not exists (select from pg_catalog.pg_depend d where d.refclassid = p.tableoid and d.refobjid = p.oid)
  loop
    execute format('drop routine %s', v_function);
  end loop;
end
$$;
