-- Releases many jobs at once. As after release_job, they count as having started, so they cannot expire afterwards. For
-- jobs whose handlers were not called, use release_unstarted_jobs.
create or replace function mdm.release_jobs(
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
  return query select unnest(mdm._release_leased_many(p_job_ids, p_lease_nos, p_retry_afters, false));
end
$$;

comment on function mdm.release_jobs(bigint[], bigint[], interval[]) is
  'Applies release_job to many jobs and returns the ids accepted; a job whose lease is lost is skipped. '
  'p_retry_afters has one delay per job. Raises MJ005 if the arrays differ in length.';
