-- A handler can go on after its job's completion has committed. What fails or is lost then cannot change the job, which
-- its parents may have seen done, so it is only recorded. Writes aa_job_step.
--
-- The step is no failed attempt, because the health checks read only the latest of those. The locks keep a purge from
-- leaving it behind, and are taken in id order, as a purge takes them.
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
  insert into mdm.aa_job_step (job_id, name, value)
  select g.job_id, 'jobrunner.late_error', jsonb_build_object('attempt', j.attempts, 'after_finish', true,
    'error', mdm.cut_bytes(mdm._redact_error(g.job_id, coalesce(g.error, 'no error text')), mdm._max_error_bytes()))
  from (select u.* from unnest(p_job_ids, p_lease_nos, p_errors) u (job_id, lease_no, error) order by u.job_id) g
  cross join lateral (
    select a.attempts
    from mdm.aa_job a
    where a.id = g.job_id and a.lease_no = g.lease_no and a.status::text = 'done'
    for key share) j
  on conflict do nothing;
end
$$;

comment on function mdm.save_late_errors(bigint[], bigint[], text[]) is
  'Records what has failed or was lost after each of these jobs was finished under its lease, and skips any other job. '
  'The job stays done. get_job lists the redacted text among its errors, with "after_finish": true. The first text '
  'for a job stays.';
