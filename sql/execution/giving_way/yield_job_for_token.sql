-- Returns a job that has run out of tokens to the queue. With yield_job, it would go behind the whole backlog for each
-- token.
create or replace function mdm.yield_job_for_token(p_job_id bigint, p_lease_no bigint)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  perform mdm.require_isolation();
  perform mdm._yield_job(p_job_id, p_lease_no, null, p_keeps_place => true);
end
$$;

comment on function mdm.yield_job_for_token(bigint, bigint) is
  'Like yield_job, for a job that take_token has refused. The job keeps its place in the queue, so it resumes before '
  'the later jobs of its priority. Tenants of a fair kind still take turns. Raises MJ001 if the lease is lost.';
