-- Finds a tenant by name or id. A login that is bound to tenants finds only those.
create or replace function mdm.find_tenant(p_tenant text)
returns uuid
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  v_ids uuid[] := array(
    select t.id
    from mdm.aa_tenant t
    where (t.id::text = lower(p_tenant) or t.name = p_tenant)
      and coalesce(t.id = any ((select mdm.bound_tenants())::uuid[]), true)
    order by t.id::text <> lower(p_tenant), t.id
    limit 3);
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows('{aa_tenant}');
  -- An id wins, because customers may choose their own names.
  if cardinality(v_ids) > 1 and v_ids[1]::text <> lower(p_tenant) then
    raise exception using errcode = 'MJ005', message = format('several tenants are named %L', p_tenant),
      hint = format('Use an id: %s.', array_to_string(v_ids, ', '));
  elsif v_ids = '{}' then
    raise exception using errcode = 'MJ005',
      message = format('no tenant %s', coalesce(quote_literal(p_tenant), 'NULL')),
      hint = 'Use the exact name or the id from mdm.aa_tenant.' || case when mdm._is_stand_in('aa_tenant')
        and mdm.bound_tenants() is null then ' To add a tenant, pass a new UUID and its name to mdm.create_tenant.'
        else '' end;
  end if;
  return v_ids[1];
end
$$;

comment on function mdm.find_tenant(text) is
  'Returns the id of the tenant with this name or id, among those that the login may see. Errors: MJ005 no such '
  'tenant, or an ambiguous name.';
