-- Starts isolation for whoever may write a binding. A trigger needs no EXECUTE privilege.
create or replace function mdm.isolate_tenants()
returns trigger
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  perform mdm.force_row_security();
  -- Tells the constraint tenants_are_isolated that the trigger has fired.
  perform set_config('mdm.tenants_isolated', 'on', true);
  return new;
end
$$;

comment on function mdm.isolate_tenants() is
  'Trigger function of aa_principal_tenant: forces row-level security when the first login is bound to a tenant.';
