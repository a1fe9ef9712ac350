-- The views of running and dead jobs start from these IDs, because a view cannot pin its plan: under row-level security
-- the planner expects every status to match half of the table, and would scan all of it.
create or replace function mdm.find_jobs(p_status mdm.job_status)
returns setof bigint
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
set max_parallel_workers_per_gather = 0
as $$
begin
  perform mdm.require_isolation();
  case p_status
    when 'running' then
      return query select j.id from mdm.aa_job_kind k cross join lateral mdm._claimed_jobs(k.job_kind) j;
    when 'dlq' then
      return query select j.id from mdm.aa_job j where j.status in ('dlq', 'failed') and j.status = 'dlq';
    else
      raise exception using errcode = 'MJ005',
        message = format('p_status must be running or dlq, got %s', coalesce(p_status::text, 'NULL')),
        hint = 'Use mdm.list_jobs for jobs in other states.';
  end case;
end
$$;

comment on function mdm.find_jobs(mdm.job_status) is
  'Returns the IDs of all running or all dead (dlq) jobs, unordered. Used by v_job_running and v_job_dlq. Raises MJ005 '
  'for any other status.';
