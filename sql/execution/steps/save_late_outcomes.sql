-- A handler can go on after its job's completion has committed. The job stays done whatever follows, so this only
-- records the handler's result or error. Writes aa_job_step and aa_job_pending_result.
--
-- The error is no failed attempt, because the health checks read only the latest of those. The locks keep a purge from
-- leaving a step behind, and are taken in id order, as a purge takes them.
create or replace function mdm.save_late_outcomes(
  p_job_ids bigint[],
  p_lease_nos bigint[],
  p_steps jsonb[],
  p_errors text[])
returns void
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_loss constant text := 'the handler failed or was stopped after the job had finished, and before it returned';
  v_done record;
begin
  perform mdm.require_isolation();
  if exists (select from unnest(p_steps) s (steps) where jsonb_typeof(s.steps) <> 'object') then
    raise exception using errcode = 'MJ005', message = 'an element of p_steps is not a JSON object',
      hint = 'Pass {"result": 42} or {} for a handler that has returned, and NULL for any other.';
  end if;
  with done as materialized (
    select g.job_id, g.steps, g.error, j.attempts
    from (
      select u.*
      from unnest(p_job_ids, p_lease_nos, p_steps, p_errors) u (job_id, lease_no, steps, error)
      order by u.job_id) g
    cross join lateral (
      select a.attempts
      from mdm.aa_job a
      where a.id = g.job_id and a.lease_no = g.lease_no and a.status::text = 'done'
      for key share) j),
  saved as (
    insert into mdm.aa_job_step (job_id, name, value)
    select d.job_id, 'jobrunner.late_error', jsonb_build_object('attempt', d.attempts, 'after_finish', true,
      'error', mdm.cut_bytes(mdm._redact_error(d.job_id, d.error), mdm._max_error_bytes()))
    from done d
    where d.error is not null
    union all
    select d.job_id, s.key, mdm._checked_step(s.key, s.value)
    from done d
    cross join lateral jsonb_each(d.steps) s
    where (
      select true
      from mdm.aa_job_step r
      where r.job_id = d.job_id and r.name in ('result', 'jobrunner.dropped_result')
      limit 1) is null
    on conflict do nothing)
  select array_agg(d.job_id) as ids, array_agg(case when d.steps is null then c_loss end) as losses,
    array_agg(d.job_id) filter (where d.steps is not null) as returned_ids
  into v_done
  from done d;
  perform mdm._end_pending_results(v_done.ids, v_done.losses);
  -- Recovery may have given up on a runner that was only cut off.
  delete from mdm.aa_job_step s where s.job_id = any (v_done.returned_ids) and s.name = 'jobrunner.lost_result';
end
$$;

comment on function mdm.save_late_outcomes(bigint[], bigint[], jsonb[], text[]) is
  'Records how the handlers of these jobs ended after each job was finished under its lease, and skips any other job. '
  'The job stays done, and its parents go on: see expect_result. p_steps has {"result": 42} or {} for a handler that '
  'has returned, and NULL for any other. A result that the job has already stays. p_errors has NULL, or a text as for '
  'save_late_errors. Raises MJ005 if a step is invalid (see save_step).';
