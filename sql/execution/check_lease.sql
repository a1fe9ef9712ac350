-- Stops a worker that has lost its job from committing. A handler that commits more than once calls this in each of its
-- transactions. The key-share lock makes recovery skip the job until this transaction ends, but does not block
-- heartbeats or the job's own completion.
create or replace function mdm.check_lease(p_job_id bigint, p_lease_no bigint)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_job record;
begin
  perform mdm.require_isolation();
  select j.status, j.lease_no
  into v_job
  from mdm.aa_job j
  where j.id = p_job_id
  for key share;
  if not found or v_job.status <> 'running' or v_job.lease_no is distinct from p_lease_no then
    perform mdm._raise_lease_lost(p_job_id, p_lease_no);
  end if;
end
$$;

comment on function mdm.check_lease(bigint, bigint) is
  'Raises MJ001, which aborts the caller''s transaction, unless the job is running under this lease. A handler that '
  'commits more than once should call it in each transaction. Cancellation and recovery cannot take the job from then '
  'until the transaction ends, so call it last in a long one.';
