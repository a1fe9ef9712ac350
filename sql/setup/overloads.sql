-- A function whose parameters have changed would stand beside its old self, and no call would be clear any more (42725). The one that this
-- transaction has made last stays, and whoever was granted the old one may call it. The views are new by now and call that one.
do $$
declare
  v_new regprocedure;
  v_old regprocedure;
  v_role regrole;
begin
  for v_new, v_old in
    select n.oid, o.oid
    from pg_catalog.pg_proc n
    join pg_catalog.pg_proc o on o.pronamespace = n.pronamespace and o.proname = n.proname and o.proowner = n.proowner and o.oid <> n.oid
    where n.pronamespace = 'mdm'::regnamespace
      and n.proowner = 'mdm_owner'::regrole
      and n.xmin = pg_current_xact_id()::xid
      -- grants.sql of the engine has touched the old functions of the kinds already
      and (o.xmin <> n.xmin or o.cmin::text::bigint < n.cmin::text::bigint)
  loop
    for v_role in
      select a.grantee
      from pg_catalog.pg_proc p
      cross join lateral aclexplode(p.proacl) a
      where p.oid = v_old
        and a.grantee not in (0, p.proowner)
    loop
      execute format('grant execute on routine %s to %s', v_new, v_role);
    end loop;
    execute format('drop routine %s', v_old);
  end loop;
end
$$;
