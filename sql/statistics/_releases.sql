-- Finds the jobs that keep returning to the queue without using an attempt.

-- Returns the pending jobs of a kind that were released more than ten times, from a sample.
-- No index covers releases, so this checks only the start of the backlog, and the throttled jobs that are delayed.
create or replace function mdm._often_released_jobs(p_job_kind text)
returns table (id bigint, releases int, last_error text)
language plpgsql
stable
parallel safe
as $$
declare
  c_sampled constant int := 1000;
  c_often constant int := 10;
  c_all constant tstzmultirange := mdm._times_since('-infinity');
  c_now constant timestamptz := clock_timestamp();
begin
  return query
    select distinct n.*
    from (
      (select j.id, j.releases, j.last_error from mdm._unparked_jobs(p_job_kind, c_all) j
      union all
      select j.id, j.releases, j.last_error from mdm._parked_jobs(p_job_kind) j
      limit c_sampled)
      union all
      (select j.*
      from mdm._throttling_delays(p_job_kind, c_now) r
      cross join lateral (select a.id, a.releases, a.last_error from mdm.aa_job a where a.id = r.job_id offset 0) j
      limit c_sampled)) n
    where n.releases > c_often;
end
$$;
