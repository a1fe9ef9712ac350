-- Creates schema mdm, which holds the job system and may also hold a platform's own tables.
do $$
begin
  -- IF NOT EXISTS would ask for the CREATE privilege on the database even if the schema exists.
  if to_regnamespace('mdm') is null then
    create schema mdm;
  end if;
end
$$;

-- With roles, roles.sql checks the login instead.
do $$
begin
  if not pg_temp.uses_roles() and not pg_has_role(pg_temp.role_for('mdm_owner'), 'member') then
    raise exception 'role % may not act as %', current_user, pg_temp.role_for('mdm_owner')
      using errcode = 'insufficient_privilege', hint = 'Use the login that installed the schema, or a superuser.';
  end if;
end
$$;

-- Records the choice of --no-roles. The marker is a function, so that it survives a dump and is visible in the catalog.
-- A copy that has lost its owners may give up the roles. It stays with the login that loaded it.
do $$
declare
  c_owner constant name := (
    select pg_get_userbyid(c.relowner) from pg_catalog.pg_class c where c.oid = to_regclass('mdm.aa_job'));
  c_is_installed constant boolean := c_owner is not distinct from 'mdm_owner'
    or to_regprocedure('mdm.job_schema_version()') is not null
    or to_regclass('mdm.aa_schema_migration') is not null;
begin
  set local mdm.giving_up_roles = off;
  if current_setting('mdm.no_roles', true) is distinct from 'on' or not pg_temp.uses_roles() then
    return;
  end if;
  if c_is_installed and coalesce(c_owner, 'mdm_owner') = 'mdm_owner' then
    raise exception 'this database was installed with roles'
      using errcode = 'object_not_in_prerequisite_state',
        hint = 'To upgrade it, run `jobrunner migrate --engine` (psql: -f sql/engine.sql) as the login that installed '
          'it. Only a new installation can do without roles: see docs/explanation/roles.md#without-roles.';
  end if;
  create function mdm._no_roles() returns boolean language sql immutable return true;
  comment on function mdm._no_roles() is
    'Marks an installation without roles. Its owner owns all of mdm jobs. Private.';
  if c_is_installed then
    execute format('alter function mdm._no_roles() owner to %I', c_owner);
    set local mdm.giving_up_roles = on;
  end if;
end
$$;
