-- Acting on a whole tenant.

-- Raises MJ007 if the login is bound to other tenants.
create or replace function mdm._refuse_other_tenant(p_tenant_id uuid)
returns void
language plpgsql
as $$
begin
  if p_tenant_id <> all (mdm.bound_tenants()) then
    perform mdm._raise('MJ007', format('this login is not bound to tenant %s', p_tenant_id), null,
      'Use a login that is bound to this tenant, or to none.');
  end if;
end
$$;
