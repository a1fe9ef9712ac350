-- Creates the roles, none of which can log in. Roles belong to the server, so all of its databases share them.
call pg_temp.if_roles_are_used($roles$

do $$
declare
  v_role text;
begin
  foreach v_role in array array[
    'mdm_owner', 'mdm_platform', 'mdm_entity_owner',
    'mdm_producer', 'mdm_worker', 'mdm_admin', 'mdm_monitor', 'mdm_indexer'
  ] loop
    begin
      if not exists (select from pg_catalog.pg_roles r where r.rolname = v_role) then
        execute format('create role %I nologin', v_role);
        perform set_config('mdm.new_roles', concat_ws(' ', nullif(current_setting('mdm.new_roles', true), ''), v_role),
          true);
      end if;
    exception
      -- Another database's installer did it first.
      when duplicate_object or unique_violation then null;
      when insufficient_privilege then
        raise exception '% may not create roles', current_user
          using errcode = 'insufficient_privilege',
            hint = 'Run `jobrunner migrate --engine --no-roles` (psql: -v no_roles=on -f sql/engine.sql), '
              'or use a login with CREATEROLE.';
    end;
  end loop;
end
$$;

-- The installer must be able to act as the owners. A superuser can. A login with CREATEROLE grants the roles to itself:
-- on PostgreSQL 15 that privilege is enough, and from 16 on the creator of a role has the admin option, but neither
-- INHERIT nor SET until it grants them.
do $$
declare
  v_role text;
  v_super boolean := (select r.rolsuper from pg_catalog.pg_roles r where r.rolname = current_user);
begin
  foreach v_role in array array['mdm_owner', 'mdm_platform', 'mdm_entity_owner'] loop
    if v_super then
      continue;
    end if;
    begin
      if current_setting('server_version_num')::int < 160000 then
        if not pg_has_role(current_user, v_role, 'member') then
          execute format('grant %I to %I', v_role, current_user);
        end if;
      elsif not pg_has_role(current_user, v_role, 'set') or not pg_has_role(current_user, v_role, 'usage') then
        execute format('grant %I to %I with inherit true, set true', v_role, current_user);
      end if;
    exception
      -- Another database's installer did it first.
      when unique_violation then null;
    end;
  end loop;
exception
  when insufficient_privilege then
    raise exception 'role % may not act as %', current_user, v_role
      using errcode = 'insufficient_privilege',
        hint = format(
          'Run `jobrunner migrate --engine --no-roles` (psql: -v no_roles=on -f sql/engine.sql). '
          'The roles apply in every database that a member can connect to. To use them anyway, have an administrator '
          'grant CONNECT to the logins of each database, then run: revoke connect on database %s from public; %s'
          'grant mdm_owner, mdm_platform, mdm_entity_owner to %3$I; '
          'grant mdm_producer, mdm_worker, mdm_admin, mdm_monitor, mdm_indexer to %3$I with admin option;',
          (select string_agg(quote_ident(d.datname), ', ' order by d.datname) from pg_temp.databases_with_roles() d),
          (
            select string_agg(s.statement, '' order by d.datname)
            from pg_temp.databases_with_roles() d
            cross join format('revoke connect on database %I from %I; ', d.datname, current_user) s (statement)
            where d.datname <> current_database()
              and not pg_has_role(d.datdba, 'member')),
          current_user);
end
$$;

do $$
declare
  v_exposed record;
begin
  for v_exposed in
    select distinct d.datname, r.rolname
    from pg_temp.databases_with_roles() d
    join pg_temp.databases_with_roles() o on current_database() in (d.datname, o.datname)
    join pg_catalog.pg_roles r on r.oid = o.datdba
    where not pg_has_role(r.oid, d.datdba, 'member')
      and pg_has_role(r.oid, 'mdm_owner', 'member')
      and has_database_privilege(r.oid, d.id, 'connect')
  loop
    raise warning '% owns another database and can read the jobs in %', v_exposed.rolname, v_exposed.datname
      using hint = format(
        'Grant CONNECT to the logins that need it, then run: revoke connect on database %I from public, %I;',
        v_exposed.datname, v_exposed.rolname);
  end loop;
end
$$;

-- Only a table's owner can index it. So the table that gets indexes has its own owner, and the indexer is a member.
do $$
begin
  if not pg_has_role('mdm_indexer', 'mdm_entity_owner', 'member') then
    grant mdm_entity_owner to mdm_indexer;
  end if;
exception
  -- Another database's installer did it first.
  when unique_violation then null;
  when insufficient_privilege then
    raise warning 'mdm_indexer cannot build indexes'
      using hint = 'Have an administrator run: grant mdm_entity_owner to mdm_indexer;';
end
$$;

grant usage, create on schema mdm to mdm_owner, mdm_platform;
grant usage on schema mdm to mdm_producer, mdm_worker, mdm_admin, mdm_monitor, mdm_indexer;
grant usage on schema mdm to mdm_entity_owner;
-- Anybody who can create a function in this schema could have it mistaken for one of ours.
revoke create on schema mdm from public, mdm_producer, mdm_worker, mdm_admin, mdm_monitor, mdm_indexer;

-- Nobody may call the owners' new functions until grants.sql allows it.
alter default privileges for role mdm_owner revoke execute on functions from public;
alter default privileges for role mdm_platform revoke execute on functions from public;

$roles$);
