-- The tenants that the login is bound to, NULL when it is bound to none and so sees all (the policy of aa_job says the same in place). A login that
-- no principal is mapped to acts as `unknown`, and has its tenants: so a platform can see to it that one which is renamed, or new, is not free.
-- Volatile, though it only reads: a stable function keeps the snapshot of its caller, for which the table is empty when it waited here for a TRUNCATE.
create or replace function mdm.bound_tenants()
returns uuid[]
language plpgsql
as $$
begin
  -- most installations bind nobody, and every claim asks
  if not exists (select from mdm.aa_principal_tenant) then
    return null;
  end if;
  return nullif(array(
    select pt.tenant_id
    from mdm.aa_principal_tenant pt
    where pt.principal_id = any (coalesce(
      nullif(array(select p.id from mdm.aa_principal p where p.role_name = session_user), '{}'),
      array(select p.id from mdm.aa_principal p where p.name = 'unknown')))), '{}');
end
$$;

comment on function mdm.bound_tenants() is
  'Returns the tenants that the login is bound to, or NULL if it sees all. Functions that run as mdm_owner use it to '
  'filter their own tables.';
