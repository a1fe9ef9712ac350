-- A kind in use can be disabled, but not deleted. The trigger is created only if missing, because that blocks writers.
do $$
begin
  if not exists (
    select
    from pg_catalog.pg_trigger t
    where t.tgrelid = 'mdm.aa_job_kind'::regclass
      and t.tgname = 'aa_job_kind_stays')
  then
    create trigger aa_job_kind_stays
      before delete or update of job_kind on mdm.aa_job_kind
      for each row
      execute function mdm._keep_job_kind();
  end if;
end
$$;
