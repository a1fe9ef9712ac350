-- Keeps a first installation from taking over somebody else's role that has one of our names. We know our objects by
-- their owner, reset the privileges of our roles, and open the queue to their members.
do $$
declare
  c_owners constant name[] := '{mdm_owner, mdm_platform, mdm_entity_owner}';
  c_clients constant name[] := '{mdm_producer, mdm_worker, mdm_admin, mdm_monitor, mdm_indexer}';
  c_manual constant text := 'docs/reference/installation.md#a-role-has-one-of-our-names';
  c_schema constant oid := to_regnamespace('mdm');
  -- An installer or an administrator has created the roles for us.
  c_all_exist constant boolean := (
    select count(*) = cardinality(c_owners || c_clients)
    from pg_catalog.pg_roles r
    where r.rolname = any (c_owners || c_clients));
  v_found text;
begin
  if current_setting('mdm.no_roles')::boolean or not pg_temp.uses_roles() then
    return;
  end if;
  -- Our roles may own anything in a schema that has had an installation. One that was uninstalled or interrupted
  -- leaves the grants of roles.sql. A dump without privileges loses those, but keeps the stand-ins.
  if to_regprocedure('mdm.job_schema_version()') is not null
    or to_regclass('mdm.aa_schema_migration') is not null
    or c_clients <@ array(
      select pg_get_userbyid(a.grantee)
      from pg_catalog.pg_namespace n
      cross join lateral aclexplode(n.nspacl) a
      where n.oid = c_schema)
    or exists (
      select
      from pg_catalog.pg_class c
      where c.relnamespace = c_schema
        and c.relowner = to_regrole('mdm_platform')
        and obj_description(c.oid, 'pg_class') like '%stand-in%')
  then
    return;
  end if;

  select string_agg(format('%s owns %s', o.role, o.example), ', and ' order by o.role)
  into v_found
  from (
    select w.role, min(w.object) as example
    from (
      select r.rolname, format('table mdm.%I', c.relname)
      from pg_catalog.pg_class c
      join pg_catalog.pg_namespace n on n.oid = c.relnamespace
      join pg_catalog.pg_roles r on r.oid = c.relowner
      where n.oid = c_schema
        and c.relkind in ('r', 'p')
        -- A platform may hand a table to this role on purpose, so that the indexer can index it.
        and (r.rolname <> 'mdm_entity_owner' or r.rolcanlogin or r.oid = n.nspowner)
      union all
      -- A client role would lose CREATE on its own schema.
      select pg_get_userbyid(n.nspowner), 'schema mdm'
      from pg_catalog.pg_namespace n
      where n.oid = c_schema and pg_get_userbyid(n.nspowner) = any (c_clients)) w (role, object)
    where w.role = any (c_owners || c_clients)
    group by w.role) o;
  if v_found is not null then
    raise exception 'mdm jobs would take over a role of yours that has one of its names: %. Nothing was changed',
      v_found
      using errcode = 'duplicate_object', hint = format('Rename the role, or replace it: see %s.', c_manual);
  end if;

  for v_found in
    select format('%s has a name reserved for mdm jobs, and %s', r.rolname,
      case when r.rolcanlogin then 'can log in' else 'is granted to ' || m.logins end)
    from pg_catalog.pg_roles r
    cross join lateral (
      select string_agg(l.rolname, ', ' order by l.rolname)
      from pg_catalog.pg_roles l
      where l.rolcanlogin
        and not (l.rolsuper or l.rolcreaterole)  -- an administrator joins the roles that it prepares
        and l.rolname <> current_user
        and pg_has_role(l.oid, r.oid, 'usage')) m (logins)
    where r.rolname = any (c_owners || c_clients)
      and (r.rolcanlogin or (m.logins is not null and not c_all_exist))
    order by r.rolname
  loop
    raise warning 'role %', v_found
      using hint = format('The installation gives it access to the queue. If it has another purpose, see %s.',
        c_manual);
  end loop;
end
$$;
