-- Enqueues the jobs of due schedules (see _firing.sql), and then corrects the schedules that were planned while the
-- server's clock was ahead. Every runner calls it; a schedule that another session has locked is skipped.
create or replace function mdm.run_schedules()
returns table (jobs int, next_at timestamptz)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
#variable_conflict use_column
declare
  c_enough constant int := 100;
  c_clock_slack constant interval := interval '1 minute';  -- if the clock was set back by less, it soon catches up
  v_fired record;
  v_visited int;
  v_is_cut_short boolean := false;
  v_now timestamptz := clock_timestamp();
  v_since timestamptz;
  v_first_due_at timestamptz;
  v_schedule mdm.aa_job_schedule;
begin
  perform mdm.require_isolation();
  v_since := mdm._begin_scan('schedule', interval '1 minute');
  v_fired := mdm._fire_due_schedules(v_since, v_now, c_enough);
  jobs := v_fired.o_jobs;
  v_visited := v_fired.o_visited;
  if v_fired.o_is_cut_short then
    perform mdm._record_schedule_backlog(v_now);
    next_at := v_now;
    return next;
    return;
  end if;

  for v_schedule in
    select s.*
    from mdm.aa_job_schedule s
    where s.planned_at > v_now + c_clock_slack
    order by s.planned_at
    for no key update skip locked
  loop
    v_is_cut_short := v_visited > 0 and mdm._is_time_up(v_now, p_has_done_enough => v_visited >= c_enough);
    exit when v_is_cut_short;
    v_visited := v_visited + 1;
    begin
      -- Pass the current time. Since v_now, another session may have enqueued a run, and replanning from v_now would
      -- make that run due again.
      perform mdm._replan_schedule(v_schedule, clock_timestamp());
    exception
      -- For example, the server no longer knows the time zone. The schedule's next run reports that error.
      when others then
        update mdm.aa_job_schedule s set planned_at = v_now where s.id = v_schedule.id;
    end;
  end loop;

  -- A schedule whose due_at has passed may still be waiting for its next_at (see _next_due_at). So the next call's scan
  -- must start no later than the earliest such due_at.
  select min(s.due_at), min(greatest(s.due_at, s.next_at))
  into v_first_due_at, next_at
  from mdm.aa_job_schedule s
  where s.due_at between v_since and v_now;
  if v_fired.o_visited > 0 and (next_at <= v_now) is not true then
    perform mdm._delete_schedule_backlog(v_since);
  end if;
  perform mdm._end_scan('schedule', coalesce(v_first_due_at, v_now));
  next_at := least(next_at, case when v_is_cut_short then v_now end,
    (select nullif(min(s.due_at), 'infinity') from mdm.aa_job_schedule s where s.due_at > v_now));
  return next;
end
$$;

comment on function mdm.run_schedules() is
  'Enqueues one job for each due schedule, for a limited time. Returns the number of jobs and when to call again '
  '(NULL if no schedule is active). Runners and mdm.cleanup_jobs call it. If a job cannot be enqueued, the schedule is '
  'retried every minute and mdm.v_job_schedule shows the error. After the server''s clock was set back, it '
  'corrects the next run times, with a warning.';
