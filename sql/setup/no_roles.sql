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
  comment on function mdm._no_roles() is 'Marks an installation without roles. Its owner owns all of mdm jobs. Private.';
end
$$;
