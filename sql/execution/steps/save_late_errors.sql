-- The part of save_late_outcomes that records errors. Only the test helpers of 0.19.0 call it.
create or replace function mdm.save_late_errors(p_job_ids bigint[], p_lease_nos bigint[], p_errors text[])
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
  perform mdm.save_late_outcomes(p_job_ids, p_lease_nos, null,
    array(select coalesce(g.error, 'no error text') from unnest(p_job_ids, p_errors) g (job_id, error)));
end
$$;

comment on function mdm.save_late_errors(bigint[], bigint[], text[]) is
  'Records what has failed or was lost after each of these jobs was finished under its lease, and skips any other job. '
  'The job stays done. get_job lists the redacted text among its errors, with "after_finish": true. The first text '
  'for a job stays.';
