-- Functions whose result changed after schema version 1. CREATE OR REPLACE cannot change a result.
do $$
declare
  v_function regprocedure;
begin
  for v_function in
    select p.oid
    from (values ('get_job', 'errors'), ('job_runners', 'stuck')) c (name, new_column)
    join pg_catalog.pg_proc p on p.pronamespace = 'mdm'::regnamespace and p.proname = c.name
    where c.new_column <> all (p.proargnames)
      and pg_get_userbyid(p.proowner) = current_user
      and pg_temp.uses_roles()  -- version 1 always did; without roles the function is the application's
  loop
    call pg_temp.supersede(v_function);
  end loop;
end
$$;
