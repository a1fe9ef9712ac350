-- Ends a run that has neither succeeded nor failed, as when a worker shuts down or a handler asks to run again later.
-- The job becomes pending again, and gets back the attempt that its claim has counted. The rules are in
-- _release_locked, in _release.sql.
create or replace function mdm.release_job(
  p_job_id bigint,
  p_lease_no bigint,
  p_retry_after interval default null,
  p_reason text default null)
returns void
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
  perform mdm._lock_leased(p_job_id, p_lease_no);
  delete from mdm.aa_job_refusal r where r.job_id = p_job_id;  -- this run was not throttled, so that count restarts
  perform mdm._release_locked(array[p_job_id], array[p_retry_after], mdm._redact_error(p_job_id, p_reason), false);
end
$$;

comment on function mdm.release_job(bigint, bigint, interval, text) is
  'Returns a claimed job to the queue without using an attempt. p_retry_after delays it, by at most the kind''s '
  'max_delay; with NULL it keeps its position in the queue. p_reason is stored in last_error. Raises MJ001 if the '
  'lease is lost.';
