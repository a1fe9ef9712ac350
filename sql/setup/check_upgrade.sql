-- Refuses to install over a newer release, or over migrations that differ from this release's files.
-- `jobrunner migrate --check` runs it too, possibly on a standby, so it must not write or use temporary routines.
do $$
declare
  c_version constant int := 2;
  c_revision constant int := current_setting('mdm.schema_revision');
  v_version int := nullif(current_setting('mdm.installed_version'), '');
  v_revision int := nullif(current_setting('mdm.installed_revision'), '');
  v_problem text;
begin
  v_problem := case
    when v_version > c_version then format('version %s, newer than this one, which is %s', v_version, c_version)
    when v_revision > c_revision then format('revision %s, newer than this one, which is %s', v_revision, c_revision)
  end;
  if v_problem is not null then
    raise exception 'schema mdm is %', v_problem
      using errcode = 'object_not_in_prerequisite_state', hint = 'To work with this schema, upgrade mdm-jobs.';
  end if;
  -- Read by compat/await_old_calls.sql.
  perform set_config('mdm.upgrading', coalesce(coalesce(v_revision, v_version) < c_revision, false)::text, false);
end
$$;

do $$
declare
  c_files constant jsonb := current_setting('mdm.migrations');
  v_applied jsonb := '{}';
  v_recorded jsonb := '{}';
  v_unknown text;
  v_edited text;
begin
  -- Version 0.1.0 recorded its migrations only in yoyo's table, without checksums. Where nothing is installed, that
  -- table is somebody else's, which obstacles/names.sql reports.
  if to_regclass('mdm._yoyo_migration') is not null and to_regprocedure('mdm.job_schema_version()') is not null then
    v_applied := (select coalesce(jsonb_object_agg(y.migration_id, null::text), '{}') from mdm._yoyo_migration y);
  end if;
  if to_regclass('mdm.aa_schema_migration') is not null then
    v_recorded := (select coalesce(jsonb_object_agg(m.id, m.sha256), '{}') from mdm.aa_schema_migration m);
  end if;
  select min(a.id) filter (where not c_files ? a.id), min(a.id) filter (where a.sha256 <> c_files ->> a.id)
  into v_unknown, v_edited
  from jsonb_each_text(v_applied || v_recorded) a (id, sha256)
  -- engine.sql does not list the migrations of the built-in kinds.
  where a.id !~ '^kinds_' or current_setting('mdm.with_kinds', true) is distinct from 'false';

  if v_unknown is not null then
    raise exception 'schema mdm has migrations that this release does not know (%)', v_unknown
      using errcode = 'object_not_in_prerequisite_state',
        hint = case when v_recorded ? v_unknown then 'To work with this schema, upgrade mdm-jobs.'
          else 'If that migration is yours, keep your yoyo history in another schema, because yoyo''s tables in mdm '
            'cannot be shared. Otherwise, upgrade mdm-jobs.' end;
  elsif v_edited is not null and current_setting('mdm.adopting') <> 'text' then
    raise exception 'migration % was edited after it was applied', v_edited
      using errcode = 'object_not_in_prerequisite_state',
        hint = 'Restore the file and put the change in a new migration.';
  end if;
end
$$;
