-- The example in the warning about repeated releases. A job that a runner has only returned unstarted has no reason,
-- and is more likely a victim than the cause.
create or replace function mdm.most_released_job(p_job_kind text)
returns jsonb
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
set max_parallel_workers_per_gather = 0
as $$
begin
  perform mdm.require_isolation();
  return (
    select jsonb_build_object('job_id', j.id, 'releases', j.releases, 'reason', r.reason)
    from mdm._often_released_jobs(p_job_kind) j
    cross join lateral nullif(substring(left(j.last_error, 300) from '^released: (.*)'), '') r (reason)
    order by r.reason is null, j.releases desc, j.id
    limit 1);
end
$$;

comment on function mdm.most_released_job(text) is
  'Returns {job_id, releases, reason} for the most often released of the jobs that count_jobs counts as restless, or '
  'NULL if there is none. Jobs that were released with a reason come first.';
