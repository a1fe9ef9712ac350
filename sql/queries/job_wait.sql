-- Much cheaper than explain_job and job_workflow.
create or replace function mdm.job_wait(p_job_id bigint)
returns table (name text, waits_for text, deadline timestamptz)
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
  return query
    select mdm._shown_name(p_job_id, w.name, w.wait_no::text), w.waits_for, w.deadline
    from mdm._open_wait(p_job_id) w;
end
$$;

comment on function mdm.job_wait(bigint) is
  'Returns the open wait of a job, or no row. A wait ends at its deadline, even if no runner has closed it yet. '
  'waits_for is batch, sleep, signal (an item is an unsent signal; unless the first item ends the wait, only 100 are '
  'read) or jobs.';
