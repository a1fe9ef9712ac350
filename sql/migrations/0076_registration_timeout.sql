-- A runner's registration read aa_job_kind under a lock timeout of 50 ms, and would fail while a later migration
-- alters that table. The functions are replaced only after the last migration.
call pg_temp.migrate('0076_registration_timeout', $migration$
do $$
begin
  if to_regprocedure('mdm._call_work_functions(text[], uuid[])') is not null then
    alter function mdm._call_work_functions(text[], uuid[]) reset lock_timeout;
  end if;
end
$$;
$migration$);
