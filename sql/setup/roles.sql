-- The roles, all nologin: three own, the others may enqueue, work, administer, watch, build indexes. Roles are
-- cluster-wide: one that another database of the cluster already made is used as it is, if the installer may use it.
do $$
declare
  v_role text;
begin
  foreach v_role in array array[
    'mdm_owner', 'mdm_platform', 'mdm_entity_owner', 'mdm_producer', 'mdm_worker', 'mdm_admin', 'mdm_monitor', 'mdm_indexer'
  ] loop
    begin
      if not exists (select from pg_catalog.pg_roles r where r.rolname = v_role) then
        execute format('create role %I nologin', v_role);
      end if;
    exception
      -- another database's installer was quicker
      when duplicate_object or unique_violation then null;
    end;
  end loop;
end
$$;

-- The installer must be able to act as the owners. A superuser can; a creator of roles grants it to itself: on 15 CREATEROLE
-- is enough, from 16 on the creator has the admin option but neither INHERIT nor SET until it grants them.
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
      -- another database's installer was quicker
      when unique_violation then null;
    end;
  end loop;
exception
  when insufficient_privilege then
    raise exception 'role % may not act as %', current_user, v_role
      using errcode = 'insufficient_privilege',
        hint = format('Have an administrator run: grant mdm_owner, mdm_platform, mdm_entity_owner to %I;', current_user);
end
$$;

-- DDL needs the rights of the table's owner (S2.7, S2.8). So the table that gets indexes has an owner of its own, and the indexer is a member of that.
-- Earlier versions gave it the rights of mdm_platform, who owns the audit and the tenants too.
do $$
declare
  v_grantor regrole;
begin
  if not pg_has_role('mdm_indexer', 'mdm_entity_owner', 'member') then
    grant mdm_entity_owner to mdm_indexer;
  end if;
  for v_grantor in
    select m.grantor
    from pg_catalog.pg_auth_members m
    where m.roleid = 'mdm_platform'::regrole
      and m.member = 'mdm_indexer'::regrole
  loop
    execute format('revoke mdm_platform from mdm_indexer granted by %s', v_grantor);
  end loop;
exception
  -- another database's installer was quicker
  when unique_violation or internal_error then null;
  when insufficient_privilege then
    raise warning 'mdm_indexer has not the rights that it should have'
      using hint = 'Have an administrator run: grant mdm_entity_owner to mdm_indexer; revoke mdm_platform from mdm_indexer;';
end
$$;

grant usage, create on schema mdm to mdm_owner, mdm_platform;
grant usage on schema mdm to mdm_producer, mdm_worker, mdm_admin, mdm_monitor, mdm_indexer;
grant usage on schema mdm to mdm_entity_owner;
-- whoever may create a function here can have it taken for one of ours
revoke create on schema mdm from public, mdm_producer, mdm_worker, mdm_admin, mdm_monitor, mdm_indexer;

-- What the two owners create from here on is executable by nobody until grants.sql says so.
alter default privileges for role mdm_owner revoke execute on functions from public;
alter default privileges for role mdm_platform revoke execute on functions from public;
