-- Releases jobs whose handlers were not called, such as rate-limited jobs or those that a stopping worker still holds.
create or replace function mdm.release_unstarted_jobs(
  p_job_ids bigint[],
  p_lease_nos bigint[],
  p_retry_afters interval[] default null)
returns setof bigint
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  perform mdm.require_isolation();
  return query select unnest(mdm._release_leased_many(p_job_ids, p_lease_nos, p_retry_afters, true));
end
$$;

comment on function mdm.release_unstarted_jobs(bigint[], bigint[], interval[]) is
  'Like release_jobs, for jobs whose handlers were not called under these leases. They do not count towards a rate. '
  'Only a job that has never started can expire. So unless it has started under an earlier lease, the job can still '
  'expire, and a delay does not move the time at which it expires. A job that was cancelled meanwhile is not '
  'returned, but no longer counts as started for its idempotency key. Raises MJ005 if the arrays differ in length.';
