-- Makes the functions that take a lease ignore the tenant that a worker's session has named. Otherwise a handler that
-- sets a tenant for its own writes could no longer see its job, or finish it.
--
-- A SET clause holds for all that a function calls, and ends however the function does. But only a superuser may name a
-- custom setting there. So the clause gives an unlikely value to geqo_seed, which merely seeds the planner's search in
-- very large joins, and mdm.narrow_tenants looks for that value. Replacing a function removes the clause, so this
-- file runs in the same transaction.
do $$
declare
  v_function regprocedure;
begin
  for v_function in
    select p.oid
    from pg_catalog.pg_proc p
    where current_setting('mdm.tenant_setting') <> ''
      and p.pronamespace = 'mdm'::regnamespace
      and p.proowner = mdm._owner()
      and p.xmin = pg_temp.loading_xid()
      and p.prosecdef
      and (p.proargnames && '{p_lease_no, p_lease_nos}' or p.proname = 'open_waits')
      -- It also records which tenants the runner serves, and runs their maintenance.
      and p.proname <> 'heartbeat_step'
  loop
    execute format('alter function %s set geqo_seed = 0.73519', v_function);
  end loop;
end
$$;
