-- Returns a job that gives way to the queue, by the rules in _giving_way.sql. Writes aa_job and aa_job_step.

-- Returns a running job to the queue as one that gives way. Without a delay (NULL), it is due at once. With
-- p_keeps_place, it is due no later than it was before its claim.
create or replace function mdm._yield_job(p_job_id bigint, p_lease_no bigint, p_delay interval, p_keeps_place boolean)
returns void
language plpgsql
set enable_seqscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_tick constant interval := interval '1 microsecond';
  v_job mdm.aa_job;
  v_moving_ids bigint[];
  v_due_at timestamptz;
begin
  v_job := mdm._lock_leased(p_job_id, p_lease_no);
  delete from mdm.aa_job_refusal r where r.job_id = p_job_id;  -- this run was not throttled, so that count restarts
  insert into mdm.aa_job_step (job_id, name, value)
  select j.id, 'jobrunner.gave_way', 'true'
  from mdm.aa_job j
  where j.id = p_job_id
    and (j.idempotency_key = j.idempotency_key) is true  -- it has a key; this form keeps the planner to the primary key
  on conflict do nothing;
  -- A job that another session has locked keeps its due time, and this job then stays ahead of it.
  v_moving_ids := mdm._jobs_yielding_with(v_job);
  v_moving_ids := array(
    select j.id
    from mdm.aa_job j
    where j.id = any (v_moving_ids)
      and (j.status = 'pending') is true  -- IS TRUE keeps the planner to the primary key
    for no key update skip locked);
  v_due_at := least(mdm._due_time_after_yield(p_job_id, v_moving_ids),
    case when p_keeps_place then coalesce(v_job.due_at, v_job.available_at) end);
  update mdm.aa_job j
  set available_at = greatest(j.available_at, v_due_at + c_tick),  -- a parked job stays parked
    due_at = case when j.due_at is not null then greatest(j.due_at, v_due_at + c_tick) end
  where j.id = any (v_moving_ids);
  -- A high count of releases is a sign of a job that gets nowhere. This job has made progress, so the count starts
  -- again. Its isolation after crashes (run_alone) ends too, or a whole process would be kept idle each time it
  -- resumed.
  update mdm.aa_job j
  set (available_at, due_at, releases, run_alone) = (v_due_at, null, 0, false)
  where j.id = p_job_id;
  perform mdm._release_locked(array[p_job_id], array[p_delay], mdm._yield_reason(), false);
  -- If its tenant may run only one job at a time, the job joins the queue of that limit, like a job that was parked and
  -- has been woken. Otherwise, while one claim had locked this job but not yet started it, another claim could give the
  -- tenant's slot to the next job.
  update mdm.aa_job j
  set (due_at, limited_by) = (j.available_at, mdm._tenant_limit(j.tenant_id, j.job_kind))
  where j.id = p_job_id
    and p_delay is null
    and exists (select from mdm._limits_of_one(j) l where l.scope = 'tenant');
end
$$;
