-- Counts a kind's jobs in one state. This is a function so that it can pin its plans: under row-level security the
-- planner expects every status to match half of the table, and would scan all of it for each kind.
create or replace function mdm.count_jobs(p_job_kind text, p_place text, p_limit int default null)
returns bigint
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
set max_parallel_workers_per_gather = 0
as $$
declare
  c_all constant tstzmultirange := mdm._times_since('-infinity');
  c_due constant tstzmultirange := mdm._times_until(clock_timestamp());
  v_count bigint;
begin
  perform mdm.require_isolation();
  case p_place
    when 'due' then
      v_count := mdm.count_jobs(p_job_kind, 'waiting', p_limit)
        + (select count(*) from (select from mdm._unparked_jobs(p_job_kind, c_due) limit p_limit) n);
    when 'waiting' then
      v_count := (select count(*) from (select from mdm._parked_jobs(p_job_kind) limit p_limit) n);
    when 'later' then
      v_count := (select count(*) from (select from mdm._unparked_jobs(p_job_kind, c_all - c_due) limit p_limit) n);
    when 'resumable' then
      v_count := (select count(*) from mdm._resumable_jobs() r where r.job_kind = p_job_kind);
    when 'running' then
      v_count := (select count(*) from (select from mdm._claimed_jobs(p_job_kind) limit p_limit) n);
    when 'done' then
      v_count := (
        select count(*)
        from (
          select
          from mdm.aa_job j
          where j.status = 'done' and j.job_kind = p_job_kind
          -- An old snapshot keeps the entries of purged jobs at the other end.
          order by j.completed_at desc
          limit p_limit) n);
    when 'failed' then
      v_count := (
        select count(*)
        from (
          select
          from mdm.aa_job j
          where j.status in ('dlq', 'failed') and j.status = 'failed' and j.job_kind = p_job_kind
          limit p_limit) n);
    when 'dlq' then
      v_count := (
        select count(*)
        from (
          select
          from mdm.aa_job j
          where j.status in ('dlq', 'failed') and j.status = 'dlq' and j.job_kind = p_job_kind
          limit p_limit) n);
    when 'repair' then
      v_count := (
        select count(*)
        from (
          select j.id
          from mdm.aa_job j
          where j.status in ('dlq', 'failed') and j.status = 'dlq' and j.job_kind = p_job_kind
          limit p_limit) n
        where (select true from mdm.aa_job_step s where s.job_id = n.id and s.name = 'jobrunner.needs_repair'));
    when 'restless' then
      v_count := (select count(*) from mdm._often_released_jobs(p_job_kind));
    else
      raise exception using errcode = 'MJ005',
        message = format('invalid p_place %s', coalesce(quote_literal(p_place), 'NULL')),
        hint = 'Use one of due, waiting, later, resumable, running, done, failed, dlq, repair, restless.';
  end case;
  return least(v_count, p_limit);
end
$$;

comment on function mdm.count_jobs(text, text, int) is
  'Counts the jobs of a kind, up to p_limit (NULL means no limit). p_place is due, waiting (due, but blocked by a lock '
  'key or concurrency limit), later, resumable (a workflow or batch callback whose wait may be over, until a runner '
  'has checked it; at most 10,000 over all kinds), running, done, failed, dlq, repair (stopped for one, among '
  'p_limit dead jobs), or restless (released more than ten '
  'times, among the first 1,000 pending jobs and those delayed by throttling). Raises MJ005 for any other value.';
