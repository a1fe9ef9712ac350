-- Reads a step, which is a named value that a job has saved. It checks the lease, so that a worker that has lost the
-- job does not act on steps that a later attempt has saved. That check also calls require_isolation.
create or replace function mdm.get_step(p_job_id bigint, p_lease_no bigint, p_name text)
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  perform mdm._require_lease(p_job_id, p_lease_no);
  return (select s.value from mdm.aa_job_step s where s.job_id = p_job_id and s.name = p_name);
end
$$;

comment on function mdm.get_step(bigint, bigint, text) is
  'Returns the value that this or an earlier attempt saved with save_step, or NULL if there is none. It takes no lock, '
  'so commit the step''s writes with save_step, which checks the lease again. Raises MJ001 if the lease is lost.';
