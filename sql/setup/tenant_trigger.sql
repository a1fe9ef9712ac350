-- Isolation starts with the first binding. A platform's own table gets no trigger, so there isolation is always on.
do $$
begin
  if exists (
    select
    from pg_catalog.pg_class c
    where c.oid = 'mdm.aa_principal_tenant'::regclass
      and pg_get_userbyid(c.relowner) = pg_temp.role_for('mdm_platform')
      and not exists (select from pg_catalog.pg_trigger t where t.tgrelid = c.oid and t.tgname = 'isolate_tenants'))
  then
    create trigger isolate_tenants
      before insert or update on mdm.aa_principal_tenant
      for each row
      execute function mdm.isolate_tenants();
    -- Also fire for rows that logical replication writes.
    alter table mdm.aa_principal_tenant enable always trigger isolate_tenants;
  end if;
end
$$;
