-- The payload of a claimed job, for a worker that left a large one out of its claim.
create or replace function mdm.get_payload(p_job_id bigint, p_lease_no bigint)
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  perform mdm.require_isolation();
  perform mdm._require_lease(p_job_id, p_lease_no);
  return (
    select j.payload
    from mdm.aa_job j
    where j.id = p_job_id);
end
$$;

comment on function mdm.get_payload(bigint, bigint) is
  'Returns the payload of a job that is running under this lease. Raises MJ001 if the lease is lost.';
