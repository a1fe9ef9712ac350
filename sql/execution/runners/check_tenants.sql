-- Lets a runner report the tenants that it was told to serve but cannot. Otherwise it would silently wait for their
-- jobs.
create or replace function mdm.check_tenants(p_tenant_ids uuid[])
returns table (tenant_id uuid, problem text)
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  perform mdm.require_visible_rows('{aa_tenant}');
  if mdm.bound_tenants() is not null and current_user <> 'mdm_owner' then
    perform mdm._refuse_copy_without_owners();
  end if;
  return query
    select distinct u.tenant_id,
      -- A login that is bound to some tenants must not find out which other tenants exist.
      case when b.tenant_ids is null then 'there is no such tenant' else 'the login is not bound to it' end
    from unnest(p_tenant_ids) u (tenant_id)
    cross join (select mdm.bound_tenants() as tenant_ids) b
    where not coalesce(
      u.tenant_id = any (b.tenant_ids),
      exists (select from mdm.aa_tenant t where t.id = u.tenant_id))
    order by u.tenant_id;
end
$$;

comment on function mdm.check_tenants(uuid[]) is
  'Returns the tenants in p_tenant_ids whose jobs this login cannot claim, because they do not exist or the login is '
  'bound to others. Errors: MJ007 the login is bound, and the database was restored without its owners.';
