-- An older release must not replace the functions of a newer one.
do $$
declare
  c_version constant int := 2;
  c_revision constant int := 5;
  v_version int;
  v_revision int;
  v_problem text;
begin
  if to_regprocedure('mdm.job_schema_version()') is not null then
    v_version := mdm.job_schema_version();
  end if;
  if to_regprocedure('mdm.job_schema_revision()') is not null then
    v_revision := mdm.job_schema_revision();
  end if;
  -- Read by await_old_calls.sql.
  perform set_config('mdm.upgrading', coalesce(coalesce(v_revision, v_version) < c_revision, false)::text, false);
  v_problem := case
    when v_version > c_version then format('version %s, newer than this one, which is %s', v_version, c_version)
    when v_revision > c_revision then format('revision %s, newer than this one, which is %s', v_revision, c_revision)
  end;
  if v_problem is not null then
    raise exception 'schema mdm is %', v_problem
      using errcode = 'object_not_in_prerequisite_state', hint = 'Install with the newer release of mdm jobs.';
  end if;
end
$$;
