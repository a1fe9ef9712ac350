-- For views and clients, which cannot read the bindings themselves.
create or replace function mdm.is_bound_login()
returns boolean
language sql
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.bound_tenants() is not null;
$$;

comment on function mdm.is_bound_login() is 'Returns whether the login is bound to tenants.';
