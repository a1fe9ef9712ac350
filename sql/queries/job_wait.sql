-- Cheap enough for each job of a list, unlike explain_job and job_workflow.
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
    select w.name,
      case
        when w.wait_no = 0 then 'batch'
        when mdm._needs_signal(p_job_id) then 'signal'
        when w.size = 1 and mdm._is_sleep(w) then 'sleep'
        else 'jobs'
      end,
      w.deadline
    from mdm.aa_job_wait w
    where w.job_id = p_job_id
      and w.state = 'open'
      and not mdm._is_decided(w)
      and exists (select from mdm.aa_job j where j.id = p_job_id);
end
$$;

comment on function mdm.job_wait(bigint) is
  'Returns the open wait of a job, or no row. A wait ends at its deadline, even if no runner has closed it yet. '
  'waits_for is batch, sleep, signal (an item is an unsent signal; unless the first item ends the wait, only 100 are '
  'read) or jobs.';
