-- Schema version 1 made the indexer a member of mdm_platform, which also owns the audit log and the tenants.
do $$
declare
  v_grantor regrole;
  v_others text;
begin
  for v_grantor in
    select m.grantor
    from pg_catalog.pg_auth_members m
    where m.roleid = to_regrole('mdm_platform')
      and m.member = to_regrole('mdm_indexer')
      and pg_temp.uses_roles()
  loop
    execute format('revoke mdm_platform from mdm_indexer granted by %s', v_grantor);
    select string_agg(d.datname, ', ' order by d.datname)
    into v_others
    from pg_temp.databases_with_roles() d
    where not exists (
      select from pg_catalog.pg_shdepend s where s.dbid = d.id and s.refobjid = to_regrole('mdm_entity_owner'));
  end loop;
  if v_others is not null then
    raise warning 'mdm_indexer can no longer build indexes in these databases: %', v_others
      using hint = 'They share the roles of this one. Upgrade them too.';
  end if;
exception
  -- Another database's installer did it first.
  when internal_error then null;
  when insufficient_privilege then
    raise warning 'mdm_indexer can change the audit log and the tenants'
      using hint = 'Upgrade the other databases of this server, whose index builds may still need that. Then have an '
        'administrator end its membership in mdm_platform.';
end
$$;
