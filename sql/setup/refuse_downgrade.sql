-- An older release must not replace the functions of a newer one.
do $$
declare
  c_version constant int := 2;
  c_revision constant int := 3;
  v_problem text;
begin
  if to_regprocedure('mdm.job_schema_revision()') is not null then
    if mdm.job_schema_revision() > c_revision then
      v_problem := format('revision %s, newer than this one, which is %s', mdm.job_schema_revision(), c_revision);
    end if;
  end if;
  if to_regprocedure('mdm.job_schema_version()') is not null then
    if mdm.job_schema_version() > c_version then
      v_problem := format('version %s, newer than this one, which is %s', mdm.job_schema_version(), c_version);
    end if;
  end if;
  if v_problem is not null then
    raise exception 'schema mdm is %', v_problem
      using errcode = 'object_not_in_prerequisite_state', hint = 'Install with the newer release of mdm jobs.';
  end if;
end
$$;
