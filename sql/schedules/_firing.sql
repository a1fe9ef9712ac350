-- Fires due schedules, which means enqueueing their jobs. Their order matters when more are due than one call has time
-- for.
--
-- Thousands of schedules can become due together at a popular time of day, such as 9:00. So that they do not hold up
-- schedules that run often, a call alternates between two queues:
--   - Schedules that name a single time of day (see _is_frequent), oldest first. They are read in the order of an
--     index, so their number does not slow a call down.
--   - All others, which are called "frequent". Their different expressions take turns, so that a burst of hourly
--     schedules does not hold up one that runs every minute.
--
-- Rejected: giving part of each call to the schedules that became due last. At 9:00, a schedule that runs every minute
-- becomes due together with thousands of daily ones, so age alone cannot put it first.

-- Returns whether a schedule counts as frequent. All do, except those whose expression begins with one minute and one
-- hour, or is @daily, @weekly, @monthly or @yearly.
-- The planner inlines this function, so a condition that calls it matches the predicate of ix_aa_job_schedule_frequent.
create or replace function mdm._is_frequent(p_cron text)
returns boolean
language sql
immutable
parallel safe
as $$
  select p_cron !~ '^([0-9]+ +[0-9]+ |@(daily|weekly|monthly|yearly))';
$$;

-- Locks and fires due schedules until the call's time is up. The time limit is shorter once the call has handled
-- p_enough schedules.
create or replace function mdm._fire_due_schedules(
  p_since timestamptz,
  p_now timestamptz,
  p_enough int,
  out o_jobs int,
  out o_visited int,
  out o_is_cut_short boolean)
returns record
language plpgsql
as $$
declare
  v_daily refcursor;
  v_frequent refcursor;
  v_queue refcursor;
  v_queues refcursor[];  -- the cursors that may have more schedules, in the order of their turns
  v_schedule mdm.aa_job_schedule;
  v_job_id bigint;
begin
  o_jobs := 0;
  o_visited := 0;
  o_is_cut_short := false;
  -- A cursor locks a row only when it is fetched.
  open v_daily for
    select s.*
    from mdm.aa_job_schedule s
    where s.due_at between p_since and p_now
      and s.next_at <= p_now
      and not mdm._is_frequent(s.cron)
    order by s.due_at
    for no key update skip locked;
  open v_frequent for
    select l.*
    from (
      select s.id
      from mdm.aa_job_schedule s
      where s.due_at between p_since and p_now
        and s.next_at <= p_now
        and mdm._is_frequent(s.cron)
      order by row_number() over (partition by s.cron order by greatest(s.due_at, s.next_at)),
        greatest(s.due_at, s.next_at)) d
    cross join lateral (
      select s.*
      from mdm.aa_job_schedule s
      where s.id = d.id
        and greatest(s.due_at, s.next_at) <= p_now
      for no key update skip locked) l;

  v_queues := array[v_daily, v_frequent];
  while cardinality(v_queues) > 0 loop
    v_queue := v_queues[1];
    v_queues := v_queues[2:];
    fetch v_queue into v_schedule;
    continue when not found;
    v_queues := v_queues || v_queue;
    -- Stop when time is up, because the calling runner also has jobs to claim. Its next call fires the remaining
    -- schedules. Each queue gets at least one turn.
    o_is_cut_short := o_visited >= cardinality(v_queues)
      and mdm._is_time_up(p_now, p_has_done_enough => o_visited >= p_enough);
    exit when o_is_cut_short;
    o_visited := o_visited + 1;
    begin
      v_job_id := mdm._run_due_schedule(v_schedule, p_now);
      o_jobs := o_jobs + num_nonnulls(v_job_id);
    exception
      -- The job cannot be enqueued, for example because its kind is disabled. Retry in a minute, and go on to the other
      -- schedules.
      when others then
        update mdm.aa_job_schedule s
        set problem = mdm.cut_bytes(sqlerrm, mdm._max_error_bytes()),
          (due_at, planned_at) = (p_now + interval '1 minute', p_now)
        where s.id = v_schedule.id;
    end;
  end loop;
  close v_daily;
  close v_frequent;
end
$$;
