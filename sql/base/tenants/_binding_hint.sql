-- Returns the hint of a refusal that is due to the session's tenants: p_hint, unless the tenant setting is the cause.
create or replace function mdm._binding_hint(p_hint text)
returns text
language sql
as $$
  select case when mdm.bound_tenants() = mdm.narrow_tenants(null)
    then format('The session is restricted because %s is %s. Set it to the tenant concerned, or to '''' for none. To '
      'act for all tenants, an operator also needs a login without mdm_producer.', mdm.active_tenant_setting(),
      coalesce(nullif(current_setting(mdm.active_tenant_setting(), true), ''), 'not set'))
    else p_hint
  end;
$$;
