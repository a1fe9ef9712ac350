-- Finds the latest run time that has passed. A binary search, because a long outage may have missed millions.
create or replace function mdm._latest_time(p_schedule mdm.aa_job_schedule, p_now timestamptz)
returns timestamptz
language plpgsql
stable
parallel safe
as $$
declare
  v_every interval := mdm._schedule_interval(p_schedule.cron);
  v_at timestamptz := p_schedule.next_at;
  -- the answer is at most this long after v_at
  v_seconds double precision := extract(epoch from p_now - v_at);
  v_next timestamptz;
begin
  if v_every is not null then
    return mdm.next_time(p_schedule.cron, p_schedule.timezone, p_now) - v_every;
  end if;
  while v_seconds >= 60 loop
    v_seconds := v_seconds / 2;
    v_next := mdm.next_time(p_schedule.cron, p_schedule.timezone, v_at + make_interval(secs => v_seconds));
    v_at := case when v_next <= p_now then v_next else v_at end;
  end loop;
  return v_at;
end
$$;

comment on function mdm._latest_time(mdm.aa_job_schedule, timestamptz) is
  'Returns the last run time of a due schedule that is not after p_now. Private.';
