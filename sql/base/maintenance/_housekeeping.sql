-- A claim goes on when its survey or sweep fails, and leaves the error for v_job_health. Like a claim, these functions
-- wait for no row. They write aa_job_housekeeping_error.

-- Returns the statement_timeout in force, into which a claim fits its housekeeping, or NULL if there is none.
create or replace function mdm._statement_timeout()
returns interval
language sql
stable
parallel safe
as $$
  select nullif(current_setting('statement_timeout'), '0')::interval;
$$;

-- Returns whether a periodic call should leave the rest of its work to the next call.
-- A worker claims nothing during a periodic call, so the call ends after a fifth of a second, or after a second if it
-- has done little. The call also stays well within a statement_timeout, which would undo its work every time.
create or replace function mdm._is_time_up(p_began timestamptz, p_has_done_enough boolean)
returns boolean
language sql
as $$
  select clock_timestamp() > p_began + least(mdm._statement_timeout() / 4,
    case when p_has_done_enough then interval '0.2 seconds' else interval '1 second' end);
$$;

-- Deletes the recorded errors of a task.
create or replace function mdm._clear_housekeeping_error(p_task text)
returns void
language plpgsql
as $$
begin
  delete from mdm.aa_job_housekeeping_error d
  where d.task = p_task
    and d.failed_at = any (array(
      select e.failed_at from mdm.aa_job_housekeeping_error e where e.task = p_task for update skip locked));
end
$$;

-- Logs the error of a task, and stores it in place of the last one.
create or replace function mdm._record_housekeeping_error(p_task text, p_sqlstate text, p_message text)
returns void
language plpgsql
set lock_timeout = '100ms'
as $$
begin
  raise warning 'housekeeping: % failed: %', p_task, p_message using errcode = p_sqlstate;
  perform mdm._clear_housekeeping_error(p_task);
  insert into mdm.aa_job_housekeeping_error (task, failed_at, error)
  values (p_task, clock_timestamp(), format('%s (%s)', left(p_message, 300), p_sqlstate));
exception
  when others then
    null;  -- the cause can prevent this write too, and the warning is in the server's log
end
$$;
