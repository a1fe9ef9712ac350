-- A platform names its setting in mdm.tenant_setting(), which setup/obstacles/tenant_setting.sql reads. Our functions
-- use this copy, so that they run no code of the platform, and change together with row-level security.
do $do$
begin
  execute format($function$
create or replace function mdm.active_tenant_setting()
returns text
language sql
stable
parallel safe
return %L::text;
  $function$, nullif(current_setting('mdm.tenant_setting'), ''));
end
$do$;

comment on function mdm.active_tenant_setting() is
  'Returns the name of the setting that holds a session''s tenant, or NULL if there is none. That is what the '
  'platform''s mdm.tenant_setting() returned when the installer last ran.';
