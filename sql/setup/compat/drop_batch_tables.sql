-- Drops the tables that move_batches.sql has emptied, now that no call in flight can need them.
do $$
begin
  if to_regclass('mdm.aa_job_batch') is not null then
    call pg_temp.run_with_retries($drop$
      call pg_temp.lock_table('mdm.aa_job_batch');
      call pg_temp.lock_table('mdm.aa_job_batch_closed');
      call pg_temp.move_batches();
      drop table mdm.aa_job_batch;
      drop table mdm.aa_job_batch_closed;
    $drop$);
  end if;
exception
  when dependent_objects_still_exist then
    call pg_temp.move_batches();
    raise warning 'the tables mdm.aa_job_batch and mdm.aa_job_batch_closed are no longer used, but cannot be dropped'
      using hint = 'Change your objects that depend on them. The next run of the installer then drops both tables.';
end
$$;
