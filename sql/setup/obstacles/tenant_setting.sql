-- Our functions run as their owner, past the policies by which a platform keeps its tenants apart. So such a platform
-- names the setting that holds a session's tenant, in a function mdm.tenant_setting() that returns a constant.
-- This file reads the name from that function's source, so that no code of the platform runs with the installer's
-- privileges. It leaves the name in mdm.tenant_setting for the later steps, or '' if there is none.
do $$
declare
  -- In two parts, or schema/objects.py would take the function for one of ours.
  c_create constant text := 'create or replace ' || 'function mdm.tenant_setting() returns text return %s;';
  c_source constant text := (
    select coalesce(pg_get_function_sqlbody(p.oid), p.prosrc)
    from pg_catalog.pg_proc p
    where p.oid = to_regprocedure('mdm.tenant_setting()'));
  c_constant constant text[] := regexp_match(c_source,
    '^[[:space:]]*(?:return|select)[[:space:]]+(?:null|''([[:alnum:]_]+(?:[.][[:alnum:]_]+)+)'')(?:::text)?'
    '[[:space:];]*$', 'i');
  v_policy text;
  v_settings text[];
  v_problem text;
  v_cure text;
begin
  perform set_config('mdm.tenant_setting', coalesce(c_constant[1], ''), false);
  if c_source is null then
    with tenant_policy as (
      select p.oid, format('%I on mdm.%I', p.polname, c.relname) as name, e.text
      from pg_catalog.pg_policy p
      join pg_catalog.pg_class c on c.oid = p.polrelid
      cross join lateral concat(pg_get_expr(p.polqual, c.oid), pg_get_expr(p.polwithcheck, c.oid)) e (text)
      where c.relnamespace = to_regnamespace('mdm')
        and c.relrowsecurity
        and p.polname not in ('aa_job_all', 'aa_job_tenant', 'aa_job_schedule_tenant')
        and (e.text ~* 'tenant' or (c.relname = 'aa_tenant' and e.text ~ '[[:<:]]id[[:>:]]')))
    select min(t.name), array_agg(distinct lower(s.name[1])) filter (where s.name is not null)
    into v_policy, v_settings
    from tenant_policy t
    left join pg_catalog.pg_depend d on d.classid = 'pg_catalog.pg_policy'::regclass and d.objid = t.oid
    left join pg_catalog.pg_proc f on f.tableoid = d.refclassid and f.oid = d.refobjid
    left join lateral regexp_matches(concat(t.text, pg_get_function_sqlbody(f.oid), f.prosrc),
      'current_setting[(]''([[:alnum:]_.]+tenant(?:_?id)?)''', 'gi') s (name) on true;
  end if;

  if v_policy is not null then
    v_problem := format('the policy %s keeps tenants apart, but our functions do not know a session''s tenant. '
      'Name the setting that holds its ID in mdm.tenant_setting(), or return NULL if each tenant has a bound login, or '
      'if the application may see all tenants. With a setting, each enqueue must be for the session''s tenant, and '
      '%s: see docs/built-in-jobs/platform-tables.md#keep-tenants-apart.',
      v_policy,
      -- Our policies read these two relations, and pg_dump refuses to open a view.
      case when exists (
        select
        from pg_catalog.pg_class c
        where c.relnamespace = to_regnamespace('mdm')
          and c.relname in ('aa_principal', 'aa_principal_tenant')
          and c.relkind = 'v')
        then 'pg_dump needs a login with BYPASSRLS'
        else 'the installer''s pg_dump needs --enable-row-security'
      end);
    v_cure := case when cardinality(v_settings) = 1
      then format(c_create, quote_literal(v_settings[1]))
      else '-- ' || format(c_create, '''<the setting>''') end;
  elsif c_source is not null and c_constant is null then
    v_problem := 'mdm.tenant_setting() must consist of RETURN and a constant: NULL, or the name of a custom setting, '
      'such as ''app.tenant_id''.';
    v_cure := '-- ' || format(c_create, '''<the setting>''');
  elsif c_constant[1] is not null and exists (
    select from pg_catalog.pg_roles r where r.rolname = current_setting('mdm.owner') and (r.rolsuper or r.rolbypassrls))
  then
    v_problem := format('mdm.tenant_setting() names a setting, but our functions run as %I, which bypasses row-level '
      'security: see docs/reference/health.md#an-owner-that-bypasses-row-level-security.',
      current_setting('mdm.owner'));
  elsif current_setting('mdm.is_doctor', true) = 'on' and c_constant[1] is distinct from substring(
    pg_get_function_sqlbody(to_regprocedure('mdm.active_tenant_setting()')) from '''(.+)''')
  then
    v_problem := 'mdm.tenant_setting() has changed, which has no effect until you run `jobrunner migrate`.';
  else
    return;
  end if;
  perform set_config('mdm.obstacles', (current_setting('mdm.obstacles')::jsonb || jsonb_build_object(
    'kinds', null,
    'problem', v_problem,
    'subject', jsonb_build_object('cause', 'tenant setting',
      'setting', case when cardinality(v_settings) = 1 then v_settings[1] end),
    'cure', case when v_cure is not null then array[v_cure] end,
    'stops', 'always'))::text, true);
end
$$;
