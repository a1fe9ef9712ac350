-- Inserts the rows that the engine starts with.
call mdm._seed_engine();

-- The audit log outlives an uninstall. A new job with the ID of an earlier one would seem to be done twice, so our IDs
-- continue after them. A platform's own log is too large to read while the installer holds locks on its tables, so the
-- guide for platforms has a statement for that.
do $ids$
begin
  if not (select s.is_called from mdm.aa_job_id_seq s) and mdm._is_stand_in('aa_audit_log') then
    perform setval('mdm.aa_job_id_seq', max(a.object_id::bigint))
    from mdm.aa_audit_log a
    where a.object_type = 'job'
      and a.object_id ~ '^[0-9]{1,18}$'
    having max(a.object_id::bigint) >= (select s.last_value from mdm.aa_job_id_seq s);
  end if;
end
$ids$;
