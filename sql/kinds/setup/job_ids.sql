-- At a first installation, lets our job IDs continue after those in the audit log, which would otherwise mix up two
-- jobs' histories. This reads the whole log, so it runs after the installer has freed its locks, but before any trigger
-- on a platform's table enqueues a job.
do $$
begin
  if exists (select from mdm.aa_cleanup_position p where p.task = 'installation') then
    call pg_temp.act_as('mdm_owner');
    perform setval('mdm.aa_job_id_seq', max(l.object_id::text::bigint))
    from mdm.aa_audit_log l
    where l.object_type = 'job'
      and l.object_id::text ~ '^[0-9]{1,18}$'
    having max(l.object_id::text::bigint) >= (select s.last_value + s.is_called::int from mdm.aa_job_id_seq s);
    reset role;
  end if;
end
$$;
