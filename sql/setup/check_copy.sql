-- Records the server, and warns if this database is a copy that runs no jobs, or whose schedules are still paused.
-- A deployment that finds the schema current runs only this file, perhaps in a session that can only read.
do $$
declare
  c_most_names constant int := 20;
  v_original text;
  v_names text[];
begin
  v_original := mdm._original_database();
  v_names := array(select distinct s.name from mdm.aa_job_schedule s where s.paused_in_copy order by s.name);
  if v_original is not null then
    raise warning '%', mdm._describe_copy(v_original) using hint = mdm._copy_remedy();
  elsif v_names <> '{}' then
    raise warning 'these schedules have been paused since this copy was cleared: %',
      concat(array_to_string(v_names[:c_most_names], ', '), case when cardinality(v_names) > c_most_names
        then format(' and %s more', cardinality(v_names) - c_most_names) end)
      using hint = 'Resume only those that this database needs: see docs/operate/copies.md#copy-production-to-staging.';
  end if;
  perform mdm._record_server();
exception
  when insufficient_privilege or read_only_sql_transaction then
    null;  -- maintenance records the server too
end
$$;
