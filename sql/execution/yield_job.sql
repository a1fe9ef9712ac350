-- Interrupts a long job that has saved its progress, so that its worker can take another job.
create or replace function mdm.yield_job(p_job_id bigint, p_lease_no bigint)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_due_at timestamptz;
begin
  perform mdm.require_isolation();
  perform mdm._lock_leased(p_job_id, p_lease_no);
  delete from mdm.aa_job_refusal r where r.job_id = p_job_id;  -- this run was not refused
  insert into mdm.aa_job_step (job_id, name, value)
  select j.id, 'jobrunner.gave_way', 'true'
  from mdm.aa_job j
  where j.id = p_job_id
    and (j.idempotency_key is not null) is true  -- IS TRUE keeps the planner to the primary key
  on conflict do nothing;
  v_due_at := mdm._due_time_after_yield(p_job_id);
  -- Many releases are a sign of a job that gets nowhere. This one has made progress, so the count starts again.
  -- Its isolation ends too, or every turn would idle a process.
  update mdm.aa_job j
  set (available_at, due_at, releases, run_alone) = (v_due_at, null, 0, false)
  where j.id = p_job_id;
  perform mdm._release_locked(array[p_job_id], array[null::interval], mdm._yield_reason(), false);
  -- It joins its tenant's queue like a woken job. Otherwise a claim could admit the next job while another claim has
  -- only locked this one.
  update mdm.aa_job j
  set (due_at, limited_by) = (j.available_at, mdm._tenant_limit(j.tenant_id, j.job_kind))
  where j.id = p_job_id
    and exists (select from mdm._limits_of_one(j) l where l.scope = 'tenant');
end
$$;

comment on function mdm.yield_job(bigint, bigint) is
  'Like release_job, for a long job that has saved its progress and gives way to others; find_jobs_to_yield says '
  'when. It goes behind the due jobs of its priority, but stays ahead of those that wait for its lock key or for a '
  'limit of one. It holds no slot, and needs a new token to resume. For on_conflict update, it counts as running. Its '
  'count of releases starts again at 1. Raises MJ001 if the lease is lost.';
