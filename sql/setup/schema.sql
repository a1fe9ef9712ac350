-- Creates schema mdm, which holds the job system and may also hold a platform's own tables.
do $$
begin
  -- IF NOT EXISTS would ask for the CREATE privilege on the database even if the schema exists.
  if to_regnamespace('mdm') is null then
    create schema mdm;
  end if;
end
$$;

-- Read by pg_temp.need.
set local mdm.preflight = on;

-- Records the choice of --no-roles. The marker is a function, so that it survives a dump and is visible in the catalog.
do $$
begin
  if current_setting('mdm.no_roles', true) is distinct from 'on' or not pg_temp.uses_roles() then
    return;
  end if;
  if to_regtype('mdm.job_status') is not null or to_regclass('mdm.aa_schema_migration') is not null then
    raise exception 'this database was installed with roles'
      using errcode = 'object_not_in_prerequisite_state',
        hint = 'Upgrade without --no-roles, or run `jobrunner uninstall` first.';
  end if;
  create function mdm._no_roles() returns boolean language sql immutable return true;
  comment on function mdm._no_roles() is
    'Marks an installation without roles. Its owner owns all of mdm jobs. Private.';
end
$$;

-- The names aa_job and aa_job_* are reserved. Refuse a platform that uses one for a table of its own.
do $$
declare
  v_taken text;
begin
  select string_agg(format('%s of %s', c.oid::regclass, c.relowner::regrole), ', ' order by c.relname)
  into v_taken
  from pg_catalog.pg_class c
  where c.relnamespace = to_regnamespace('mdm')
    and c.relname ~ '^aa_job(_|$)'
    and c.relkind in ('r', 'p', 'v', 'm', 'f')
    and pg_get_userbyid(c.relowner) <> pg_temp.role_for('mdm_owner');
  if v_taken is not null then
    raise exception 'schema mdm has tables with names reserved for mdm jobs: %', v_taken
      using errcode = 'duplicate_table',
        hint = 'Rename them. If they come from a dump of mdm jobs, restore it again without --no-owner.';
  end if;
end
$$;
