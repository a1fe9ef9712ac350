-- Changes a name in our stand-in for aa_tenant. The audit gets neither name, so that renaming can erase one.
create or replace function mdm.rename_tenant(p_tenant_id uuid, p_name text)
returns boolean
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  c_name constant text := coalesce(p_name, '');
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows(p_update => '{aa_tenant}');
  perform mdm._refuse_other_tenant(p_tenant_id);
  if not mdm._is_stand_in('aa_tenant') then
    raise exception using errcode = 'MJ007', message = 'mdm.aa_tenant belongs to the platform',
      hint = 'Rename the tenant in the platform.';
  end if;
  update mdm.aa_tenant t set name = c_name where t.id = p_tenant_id;
  if not found then
    return false;
  end if;
  perform mdm._audit_settings('tenant', p_tenant_id::text, p_tenant_id,
    jsonb_build_object('name', case c_name when '' then '[removed]' else '[changed]' end), null);
  return true;
end
$$;

comment on function mdm.rename_tenant(uuid, text) is
  'Changes the name that operators see, or removes it if p_name is empty. Returns false if the tenant does not exist. '
  'Audited as job_kind_changed for the tenant, without either name. No role has this function: the installer grants '
  'it to a login. Errors: MJ007 the login is bound to other tenants, or a platform owns mdm.aa_tenant.';
