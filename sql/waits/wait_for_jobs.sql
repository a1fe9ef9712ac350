-- One call for a worker that has no history of its own: it returns a wait that has ended, and opens any other.
create or replace function mdm.wait_for_jobs(
  p_job_id bigint,
  p_lease_no bigint,
  p_name text,
  p_jobs jsonb,
  p_timeout interval default null,
  p_actor_principal_id uuid default null)
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_outcomes jsonb;
begin
  perform mdm.require_isolation();
  -- No lock yet: the handler may go on for long in this transaction, and must stay open to heartbeats and cancellation.
  perform mdm._require_lease(p_job_id, p_lease_no);
  select w.outcomes into v_outcomes from mdm.aa_job_wait w where w.job_id = p_job_id and w.name = p_name;
  if v_outcomes is not null then
    return v_outcomes;
  end if;
  perform mdm.open_waits(
    jsonb_build_array(jsonb_build_object(
      'job_id', p_job_id, 'lease_no', p_lease_no, 'name', p_name, 'jobs', p_jobs, 'timeout', p_timeout)),
    p_actor_principal_id);
  return case when p_jobs = '[]' then p_jobs end;
end
$$;

comment on function mdm.wait_for_jobs(bigint, bigint, text, jsonb, interval, uuid) is
  'Makes a running job wait. The first call with a name enqueues the children, ends the run, resets the attempts '
  'and returns NULL: commit, and do nothing more with the job. When it is claimed again, the same call returns the '
  'outcomes in order, such as [{"job_id": 8, "status": "done", "result": 120}]. The other statuses are dlq, failed, '
  'deleted, timeout, cycle and no_result, and may come with an error. An element of p_jobs is a job as in '
  'enqueue_jobs, {"signal": "key"}, {"signal": "name", "own": true} for one that put_signal addresses to this job, or '
  'by itself {"sleep": "1 hour"} or {"sleep_until": "2030-01-01T00:00Z"}. Children get the job''s tenant. An empty '
  'array returns at once. Errors: MJ001 the lease is lost; MJ003 unknown or disabled kind; MJ005 invalid argument, '
  'more than 100,000 elements, 1,000 waits or 100 levels; MJ007 the login is bound to other tenants.';
