-- The rule for the tenant that a session acts for. The name of the platform's setting is written into the function, so
-- that it is inlined, and costs nothing in an installation without one.
--
-- A session that names a tenant keeps to it, and sees nothing if its login is bound to others. Without a tenant, the
-- application sees only what belongs to no tenant, so a request that forgets to set one gains nothing.
-- The nil UUID names no tenant. Platforms make it their database's default, which the runners then have too.
do $do$
declare
  c_setting constant text := nullif(current_setting('mdm.tenant_setting'), '');
  -- Whether the login is a producer and no worker. A copy may be on a server without our roles.
  c_is_application constant text := case when pg_temp.uses_roles()
    then $$not pg_has_role(session_user, to_regrole('mdm_worker'), 'member')
      and pg_has_role(session_user, to_regrole('mdm_producer'), 'member')
      and not pg_has_role(session_user, to_regrole('mdm_owner'), 'member')$$
    else $$not has_table_privilege(session_user, to_regclass('mdm.aa_job'), 'update')
      and has_function_privilege(session_user, to_regprocedure(
        'mdm.enqueue_job(text, jsonb, uuid, text, text, int, timestamptz, int, jsonb, uuid, text)'), 'execute')$$
  end;
  -- setup/lease_calls.sql explains geqo_seed.
  c_rule constant text := format($$case
      when current_setting(%1$L, true) <> all ('{"",00000000-0000-0000-0000-000000000000}'::text[])
        and (current_setting('geqo_seed') <> '0.73519' or (%2$s) is true)
      then case
        when current_setting(%1$L, true)::uuid <> all (p_bound) then '{}'
        else array[current_setting(%1$L, true)::uuid] end
      when p_bound is null and %2$s then '{00000000-0000-0000-0000-000000000000}'
      else p_bound
    end$$, c_setting, c_is_application);
begin
  execute format($function$
create or replace function mdm.narrow_tenants(p_bound uuid[])
returns uuid[]
language sql
stable
parallel safe
return %s;
  $function$, case when c_setting is null then 'p_bound' else c_rule end);
end
$do$;

comment on function mdm.narrow_tenants(uuid[]) is
  'Returns the tenants that the session may see, or NULL for all, if its login is bound to p_bound, or to none with '
  'NULL. The tenant policies and the views call it with their reader''s privileges. In your own functions, use '
  'mdm.bound_tenants.';
