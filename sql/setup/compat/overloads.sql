-- A function whose parameters have changed now exists twice. Keep the version that this transaction wrote last, and
-- mark the other as superseded. That one is also renamed, unless it is private and no call could match both versions:
-- calls in flight still need it under its old name.
do $$
declare
  v_old regprocedure;
  v_rename boolean;
begin
  for v_old, v_rename in
    select o.oid, bool_or(o.proname !~ '^_'
      or (int4range(o.pronargs - o.pronargdefaults, o.pronargs, '[]')
          && int4range(n.pronargs - n.pronargdefaults, n.pronargs, '[]')
        and o.proargtypes[0:least(o.pronargs, n.pronargs) - 1]
          = n.proargtypes[0:least(o.pronargs, n.pronargs) - 1]))
    from pg_catalog.pg_proc n
    join pg_catalog.pg_proc o
      on o.pronamespace = n.pronamespace and o.proname = n.proname and o.proowner = n.proowner and o.oid <> n.oid
    where n.pronamespace = 'mdm'::regnamespace
      and n.proowner = mdm._owner()
      -- Without roles the application has our owner too, and an overload of a public function is its own.
      and (pg_temp.uses_roles() or n.proname ~ '^_')
      and n.xmin = pg_temp.loading_xid()
      and obj_description(n.oid, 'pg_proc') not like 'Superseded by mdm.%'
      -- The engine's grants.sql has already touched the old functions of the kinds.
      and (o.xmin <> n.xmin or o.cmin::text::bigint < n.cmin::text::bigint)
    group by o.oid
  loop
    call pg_temp.supersede(v_old, v_rename);
  end loop;
end
$$;
