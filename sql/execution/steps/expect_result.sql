-- Announces that a job's result may follow its completion: see _pending_results.sql. Writes aa_job_pending_result.
create or replace function mdm.expect_result(p_job_id bigint, p_lease_no bigint)
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  perform mdm.require_isolation();
  insert into mdm.aa_job_pending_result (job_id)
  select j.id
  from mdm.aa_job j
  where j.id = p_job_id
    and j.lease_no = p_lease_no
    and j.status::text = 'running'
  on conflict do nothing;
end
$$;

comment on function mdm.expect_result(bigint, bigint) is
  'Keeps the waits and batches for a job open after it is done, until save_late_outcomes reports it or its worker is '
  'gone. Call it before finish_job, in the same transaction, and go on sending heartbeats. Does nothing if the lease '
  'is lost.';
