-- Adds a row to our stand-in for aa_tenant. It changes no existing row, so it is fit to be granted to an application.
create or replace function mdm.create_tenant(p_tenant_id uuid, p_name text default '')
returns boolean
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  -- An application that acts for no tenant may create one.
  if mdm.bound_tenants() <> array[mdm._tenant_or_nil(null)] then
    raise exception using errcode = 'MJ007',
      message = format('%I is bound to tenants, and may not create one', session_user),
      hint = mdm._binding_hint('Use a login that is bound to no tenant.');
  end if;
  if not mdm._is_stand_in('aa_tenant') then
    raise exception using errcode = 'MJ007', message = 'mdm.aa_tenant belongs to the platform',
      hint = 'Create the tenant in the platform.';
  end if;
  -- The nil UUID stands for "no tenant" in bindings and limits.
  if mdm._tenant_or_nil(p_tenant_id) = mdm._tenant_or_nil(null) then
    raise exception using errcode = 'MJ005', message = format('%L cannot be the ID of a tenant', p_tenant_id),
      hint = 'Pass any other UUID.';
  end if;
  perform mdm.require_visible_rows('{aa_tenant}', p_insert => '{aa_tenant}');
  insert into mdm.aa_tenant (id, name)
  values (p_tenant_id, coalesce(p_name, ''))
  on conflict (id) do nothing;
  return found;
end
$$;

comment on function mdm.create_tenant(uuid, text) is
  'Creates a tenant and returns true. If the ID exists, it changes nothing and returns false. p_name is shown to '
  'operators. Errors: MJ005 the ID is NULL or the nil UUID; MJ007 the login is bound to tenants, or a platform owns '
  'mdm.aa_tenant.';
