-- Validates the timing of a schedule. Legal forms that rarely mean what was intended get a warning.
create or replace function mdm._check_schedule(p_cron text, p_timezone text, p_missed text)
returns timestamptz
language plpgsql
as $$
declare
  c_field_sizes constant int[] := array[60, 24, 31, 12, 7];
  v_next_at timestamptz;
begin
  if coalesce(p_missed, '') not in ('once', 'all', 'skip') then
    perform mdm._raise('MJ005', format('p_missed is %L', left(p_missed, 50)), null, 'Use once, all or skip.');
  end if;
  -- pg_timezone_names reads every zone file, so it comes last
  if p_timezone is distinct from 'UTC'
    and not exists (select from mdm.aa_job_schedule s where s.timezone = p_timezone)
    and not exists (select from pg_timezone_names z where z.name = mdm._time_zone(p_timezone))
  then
    perform mdm._raise('MJ005', format('there is no time zone %L', left(p_timezone, 50)), null,
      'Use a zone name such as Europe/Berlin.');
  end if;
  v_next_at := mdm.next_time(p_cron, p_timezone);

  if exists (
    select
    from regexp_matches(p_cron, '[^[:space:]]+', 'g') with ordinality f (field, place)
    cross join lateral regexp_matches(f.field[1], '/([0-9]+)', 'g') s (step)
    where s.step[1]::int > c_field_sizes[f.place])
  then
    raise warning 'a step in % is larger than its field, so only the first value matches', quote_literal(p_cron)
      using errcode = '01000', hint = 'To run every 90 minutes or every 36 hours, use an interval: 90m or 36h.';
  end if;
  if p_timezone <> 'UTC' and mdm._schedule_interval(p_cron) > interval '1 hour' then
    raise warning 'the interval % is aligned to UTC, not to %', quote_literal(p_cron), p_timezone
      using errcode = '01000', hint = 'To run at a local time of day, use a cron expression.';
  elsif p_timezone ~ 'GMT[+-][1-9]' then
    raise warning 'the time zone % means UTC%', p_timezone, translate(split_part(p_timezone, 'GMT', 2), '+-', '-+')
      using errcode = '01000', hint = 'Use a zone name such as Europe/Berlin.';
  end if;
  return v_next_at;
end
$$;

comment on function mdm._check_schedule(text, text, text) is
  'Returns the next run time. Raises MJ005 for an invalid expression, time zone or p_missed. Private.';
