-- Forces row-level security, unless no login is bound to a tenant and the constraint exists that forces it on the first
-- binding. Each table gets its own transaction, and one that needs no change is not locked.
do $$
declare
  v_force boolean;
  v_table regclass;
begin
  foreach v_table in array array(select mdm._tenant_tables()) loop
    v_force := exists (select from mdm.aa_principal_tenant) or not exists (
      select
      from pg_catalog.pg_constraint k
      where k.conrelid = 'mdm.aa_principal_tenant'::regclass
        and k.conname = 'tenants_are_isolated');
    continue when v_force = (select c.relforcerowsecurity from pg_catalog.pg_class c where c.oid = v_table);
    call pg_temp.run_with_retries(format('call pg_temp.lock_table(%L);', v_table)
      || case when v_force then '' else 'lock table mdm.aa_principal_tenant in share mode;' end);
    -- Look again, now that no binding can be in flight.
    v_force := v_force or exists (select from mdm.aa_principal_tenant);
    execute format('alter table %s %s force row level security', v_table, case when not v_force then 'no' end);
    -- A file cannot commit under plain.sql, which offers to commit and run it again instead.
    if current_setting('mdm.repeat_step', true) = 'off' then
      set local mdm.repeat_step = on;
      return;
    end if;
    commit;
  end loop;
end
$$;
