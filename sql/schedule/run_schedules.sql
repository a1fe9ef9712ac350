-- Enqueues what schedules have due. Every runner calls it, at the moment when the next is due; a schedule that another one is at is left to it.
-- The key has the schedule's name and the time, so that no time gets two jobs, whatever is repeated.
create or replace function mdm.run_schedules()
returns table (jobs int, next_at timestamptz)
language plpgsql
volatile
parallel unsafe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
#variable_conflict use_column
declare
  v_now timestamptz := clock_timestamp();
  v_schedule mdm.aa_job_schedule;
  v_at timestamptz;
  v_seconds double precision;
  v_next timestamptz;
  v_job_id bigint;
begin
  jobs := 0;
  for v_schedule in
    select s.*
    from mdm.aa_job_schedule s
    where s.due_at <= v_now
    order by s.due_at
    for no key update skip locked
  loop
    -- the runner that calls wants to claim too: the rest comes with the next call
    exit when clock_timestamp() > v_now + interval '1 second';
    begin
      v_at := v_schedule.next_at;
      -- so long after it the last time that has passed comes at most; each round halves what may be a million minutes
      v_seconds := extract(epoch from v_now - v_at);
      while v_schedule.missed <> 'all' and v_seconds >= 1 loop
        v_seconds := v_seconds / 2;
        v_next := mdm.next_time(v_schedule.cron, v_schedule.timezone, v_at + make_interval(secs => v_seconds));
        v_at := case when v_next <= v_now then v_next else v_at end;
      end loop;
      v_next := mdm.next_time(v_schedule.cron, v_schedule.timezone, v_at);
      v_job_id := case when v_schedule.missed <> 'skip' or v_at > v_now - interval '1 minute' then
        mdm.enqueue_job(v_schedule.job_kind, v_schedule.payload, v_schedule.tenant_id, p_available_at => v_at,
          p_idempotency_key => v_schedule.name || replace(to_char(v_at at time zone 'UTC', '"@"YYYY-MM-DD"T"HH24:MI:SS"Z"'), ':00Z', 'Z')) end;
      update mdm.aa_job_schedule s
      set (next_at, due_at, problem) = (v_next, v_next, null),
        last_at = case when v_job_id is null then s.last_at else v_at end,
        last_job_id = coalesce(v_job_id, s.last_job_id)
      where s.id = v_schedule.id;
      jobs := jobs + num_nonnulls(v_job_id);
    exception
      -- its kind is disabled, say: it is tried again, and the others do not wait for it
      when others then
        update mdm.aa_job_schedule s
        set (problem, due_at) = (mdm.cut_bytes(sqlerrm, 8192), v_now + interval '1 minute')
        where s.id = v_schedule.id;
    end;
  end loop;
  next_at := (select min(s.due_at) from mdm.aa_job_schedule s);
  return next;
end
$$;

comment on function mdm.run_schedules() is
  'Enqueues a job for each schedule that has one due, and returns how many these were and when to call again (NULL = there is no schedule). Runners do it by themselves. A schedule whose job cannot be enqueued is tried again each minute; mdm.v_job_schedule says why.';
