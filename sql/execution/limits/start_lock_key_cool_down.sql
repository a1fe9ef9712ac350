-- Like start_cool_down, but holds back only the jobs with this job's tenant and lock key. It is for a provider that
-- limits each connected account, such as a shop, where the lock key names that account. It is a separate function
-- because earlier releases have fixed the parameters of start_cool_down.
create or replace function mdm.start_lock_key_cool_down(
  p_job_id bigint,
  p_lease_no bigint,
  p_delay interval default null,
  p_reason text default null)
returns jsonb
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
  return mdm._throttle_job(p_job_id, p_lease_no, p_delay, p_reason, 'key');
end
$$;

comment on function mdm.start_lock_key_cool_down(bigint, bigint, interval, text) is
  'Like start_cool_down, but the cool-down covers only the jobs of the kind or shared limit that have this job''s '
  'tenant and lock key. The result also has lock_key. If the job has no lock key, its tenant cools down instead. '
  'Raises MJ001 if the lease is lost.';
