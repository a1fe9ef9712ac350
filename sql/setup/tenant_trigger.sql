-- Isolation starts with the first binding. A platform's own table is left alone, so there isolation is always on.
--
-- The constraint does the trigger's work when triggers are disabled. Refusing the row would not be safe: pg_restore
-- carries on after an error, and a login that has lost its binding sees every tenant.
-- It calls the function through query_to_xml, because a direct call would require EXECUTE of every writer, even in a
-- branch that is not taken. NOT VALID makes a full restore add it after the data.
do $$
begin
  if exists (
    select
    from pg_catalog.pg_class c
    where c.oid = 'mdm.aa_principal_tenant'::regclass
      and pg_get_userbyid(c.relowner) = pg_temp.role_for('mdm_platform')
      and not (exists (select from pg_catalog.pg_trigger t where t.tgrelid = c.oid and t.tgname = 'isolate_tenants')
        and exists (select from pg_catalog.pg_constraint k where k.conrelid = c.oid and k.conname = 'tenants_are_isolated')))
  then
    call pg_temp.run_with_retries($lock$call pg_temp.lock_table('mdm.aa_principal_tenant')$lock$);
    create or replace trigger isolate_tenants
      before insert or update on mdm.aa_principal_tenant
      for each row
      execute function mdm.isolate_tenants();
    alter table mdm.aa_principal_tenant
      -- also for rows that logical replication writes
      enable always trigger isolate_tenants,
      drop constraint if exists tenants_are_isolated,
      add constraint tenants_are_isolated check (
        case
          when current_setting('mdm.tenants_isolated', true) = 'on' then true
          else query_to_xml('select from mdm._force_row_security()', false, true, '') is not null
        end) not valid;
  end if;
end
$$;
