-- A list calls this for each job. Unlike job_wait, it has no name to mask, and so does not read the job's secrets.
create or replace function mdm.job_waits_for(p_job_id bigint)
returns text
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  perform mdm.require_isolation();
  return (select w.waits_for from mdm._open_wait(p_job_id) w);
end
$$;

comment on function mdm.job_waits_for(bigint) is 'Returns only the column waits_for of job_wait, or NULL.';
