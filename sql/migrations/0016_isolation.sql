-- A constraint that does the work of the trigger isolate_tenants when triggers are disabled. Refusing the row would not
-- be safe: pg_restore carries on after an error, and a login that has lost its binding sees every tenant.
call pg_temp.migrate('0016_isolation', $migration$
call pg_temp.if_stand_in('mdm.aa_principal_tenant', $$
  call pg_temp.lock_table('mdm.aa_principal_tenant');
  -- NOT VALID makes a full restore add it after the data.
  alter table mdm.aa_principal_tenant add constraint tenants_are_isolated check (
    case
      when current_setting('mdm.tenants_isolated', true) = 'on' then true
      -- Row-level security stays forced until the installer has loaded the functions.
      when to_regproc('mdm.force_row_security') is null then true
      -- A direct call would require EXECUTE of every writer, even when this branch is not taken.
      else query_to_xml('select from mdm.force_row_security()', false, true, '') is not null
    end) not valid;
$$);
$migration$);
