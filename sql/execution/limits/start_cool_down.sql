-- Ends an attempt that a provider has throttled, as with HTTP 429. It also starts a cool-down: a time in which no claim
-- takes the jobs that would be throttled too. The throttled job goes behind the jobs that are already due. If it is
-- throttled repeatedly, _throttling.sql gives it a delay of its own.
create or replace function mdm.start_cool_down(
  p_job_id bigint,
  p_lease_no bigint,
  p_delay interval default null,
  p_reason text default null,
  p_per_tenant boolean default false)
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
  return mdm._throttle_job(p_job_id, p_lease_no, p_delay, p_reason,
    case when p_per_tenant then 'tenant' else 'kind' end);
end
$$;

comment on function mdm.start_cool_down(bigint, bigint, interval, text, boolean) is
  'Returns a claimed job to the queue without using an attempt, and starts a cool-down: for p_delay, no job of its '
  'kind or shared limit is claimed. A delay of NULL means a minute, one of 0 or less means a second, and the longest '
  'is a day. With p_per_tenant, and always for a login that is bound to tenants, the cool-down covers only the job''s '
  'tenant; jobs without a tenant count as one tenant. It does not shorten a longer cool-down or a pause. p_reason is '
  'also stored in last_error. A job that holds up others by being throttled repeatedly also gets a growing delay of '
  'its own. Returns {limit_name, per_tenant, ends_at, ends_in}, with ends_in in seconds. Raises MJ001 if the lease is '
  'lost.';
