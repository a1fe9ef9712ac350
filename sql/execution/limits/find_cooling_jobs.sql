-- Tells a worker which of its claimed jobs must not start, because a provider has throttled some job since the claim
-- and a cool-down is in force. It is for a worker that keeps claimed jobs for a while before it starts them, for
-- example to collect enough of them for one call of a bulk handler.
create or replace function mdm.find_cooling_jobs(p_job_ids bigint[])
returns setof bigint
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_now constant timestamptz := clock_timestamp();
begin
  perform mdm.require_isolation();
  return query
    select j.id
    from mdm.aa_job j
    join mdm.aa_job_kind k on k.job_kind = j.job_kind
    where j.id = any (p_job_ids)
      and exists (select from mdm._latest_cool_down(k, j.tenant_id, j.lock_key, c_now))
    order by j.id;
end
$$;

comment on function mdm.find_cooling_jobs(bigint[]) is
  'Returns those of the jobs that a cool-down covers now. A worker that has held claimed jobs for a while should '
  'return these with release_unstarted_jobs instead of starting them.';
