-- No role is granted this. It is volatile for the reason that bound_tenants gives.
create or replace function mdm.login_tenants()
returns uuid[]
language plpgsql
as $$
declare
  v_tenant_ids uuid[];
begin
  -- A fast path: every claim calls this, and most installations bind no login.
  if exists (select from mdm.aa_principal_tenant) or mdm.needs_policy_check('mdm.aa_principal_tenant') then
    v_tenant_ids := nullif(array(
      select pt.tenant_id
      from mdm.aa_principal_tenant pt
      where pt.principal_id = any (coalesce(
        nullif(array(select p.id from mdm.aa_principal p where p.role_name = session_user), '{}'),
        array(select p.id from mdm.aa_principal p where p.name = 'unknown')))), '{}');
    -- After the queries, whose locks keep the policies as they were. A hidden binding would lift the restriction.
    if mdm.needs_policy_check('mdm.aa_principal_tenant') or mdm.needs_policy_check('mdm.aa_principal') then
      perform mdm.require_visible_rows('{aa_principal, aa_principal_tenant}');
    end if;
  end if;
  return v_tenant_ids;
end
$$;

comment on function mdm.login_tenants() is
  'Returns the tenants that the login itself is bound to, or NULL. To read jobs, use mdm.bound_tenants, which also '
  'checks their policies. Errors: MJ007 a policy hides bindings.';
