-- Lets a half-done job wait for a token of a runner's own rates, which claims know nothing about. With release_job, a
-- newer job with the same idempotency key would supersede it, and its many releases would raise a warning.
create or replace function mdm.yield_job_for(p_job_id bigint, p_lease_no bigint, p_delay interval)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  perform mdm.require_isolation();
  perform mdm._yield_job(p_job_id, p_lease_no, p_delay, p_keeps_place => false);
end
$$;

comment on function mdm.yield_job_for(bigint, bigint, interval) is
  'Like yield_job, but the job is due only after the delay, and stays ahead of no other job. Raises MJ001 if the lease '
  'is lost.';
