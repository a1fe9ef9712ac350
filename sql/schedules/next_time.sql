-- The next run time of a cron expression, a macro or an interval.
create or replace function mdm.next_time(
  p_cron text, p_timezone text default 'UTC', p_after timestamptz default pg_catalog.clock_timestamp())
returns timestamptz
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
declare
  -- Intervals count from a fixed Monday, so that their run times do not depend on who asks, or when.
  c_origin constant timestamptz := timestamptz '2001-01-01 00:00:00+00';
  v_every interval := mdm._schedule_interval(p_cron);
begin
  if p_timezone ~* '^[a-z ]*[+-]?[0-9:]*[1-9][0-9:]*$' then
    raise exception using errcode = 'MJ005', message = format('%L is an offset, not a time zone', left(p_timezone, 50)),
      detail = 'PostgreSQL would read its sign the other way round.',
      hint = 'Use a zone name such as Europe/Berlin.';
  end if;
  if v_every is not null then
    return date_bin(v_every, p_after, c_origin) + v_every;
  end if;
  return mdm._next_cron_time(p_cron, mdm._time_zone(p_timezone), p_after);
end
$$;

comment on function mdm.next_time(text, text, timestamptz) is
  'Returns the first run time after p_after. p_cron is a five-field cron expression (L is the last day of the month), '
  'a macro such as @daily, or an interval such as 30s. Cron expressions and macros follow the clock of p_timezone: a '
  'time that daylight saving skips runs an hour later, and a repeated time runs once, unless the expression matches '
  'every hour. Intervals ignore the zone. Errors: MJ005 invalid expression, one that never matches, or an offset '
  'instead of a zone; 22023 unknown time zone.';
