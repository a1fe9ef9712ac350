-- Returns a long job that has saved its progress to the queue, so that its worker can take another job. This is called
-- "giving way", and its rules are in _giving_way.sql.
create or replace function mdm.yield_job(p_job_id bigint, p_lease_no bigint)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  perform mdm.require_isolation();
  perform mdm._yield_job(p_job_id, p_lease_no, null, p_keeps_place => false);
end
$$;

comment on function mdm.yield_job(bigint, bigint) is
  'Like release_job, for a long job that has saved its progress and gives way to others; find_jobs_to_yield says when. '
  'The job goes behind the due jobs of its priority, but stays ahead of those that wait for its lock key or for a '
  'concurrency limit of one. Meanwhile it holds no slot, and under a rate it needs a new token to resume. An enqueue '
  'with on_conflict update treats it as running, and if only that new job waits for the lock key, both move back. '
  'Its count of releases starts again at 1. Raises MJ001 if the lease is lost.';
