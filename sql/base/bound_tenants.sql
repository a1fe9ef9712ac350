-- Returns the tenants that the login is bound to, or NULL if it is bound to none and so sees all. The tenant policies
-- and enqueue_job repeat this rule inline. A login without a principal gets the tenants of the principal "unknown",
-- which lets a platform restrict new and renamed logins.
--
-- It is volatile although it only reads. A stable function would keep its caller's snapshot, to which the table looks
-- empty after waiting for a TRUNCATE.
create or replace function mdm.bound_tenants()
returns uuid[]
language plpgsql
as $$
begin
  -- A fast path: every claim calls this, and most installations bind no login.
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
