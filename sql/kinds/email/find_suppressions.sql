-- For an address that may never have had mail. Only a job knows the values that a reason may quote, so there is none.
create or replace function mdm.find_suppressions(p_address text, p_tenant_id uuid default null)
returns table (tenant_id uuid, tenant_name text)
language sql
security definer
set search_path = pg_catalog, pg_temp
set jit = off
as $$
  -- This refuses an address where list_emails does, and checks the isolation and the tables.
  select from mdm.list_emails(p_address, p_limit => 1);

  select distinct s.tenant_id, (select t.name::text from mdm.aa_tenant t where t.id = s.tenant_id) as tenant_name
  from mdm._suppressions(p_address) s
  where coalesce(s.tenant_id = p_tenant_id, true)
    and coalesce(s.tenant_id = any ((select mdm.bound_tenants())::uuid[]), true)
  order by 2 nulls first, 1;
$$;

comment on function mdm.find_suppressions(text, uuid) is
  'Lists the tenants for which an address is suppressed. NULL means all. Refuses an address as list_emails does.';
