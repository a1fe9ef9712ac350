-- Deletes saved steps of a running job. A worker calls this when it knows that the work of those steps has been rolled
-- back, so that the next run does not skip that work.
create or replace function mdm.forget_steps(p_job_id bigint, p_lease_no bigint, p_names text[])
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  perform mdm.require_isolation();
  perform mdm._lock_leased(p_job_id, p_lease_no);
  delete from mdm.aa_job_step s where s.job_id = p_job_id and s.name = any (p_names) and mdm._is_handler_step(s.name);
end
$$;

comment on function mdm.forget_steps(bigint, bigint, text[]) is
  'Deletes steps of a running job, so that its next run takes them again. Raises MJ001 if the lease is lost.';
