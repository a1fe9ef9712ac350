-- Computing run times from cron expressions and intervals.

-- Returns a valid cron list for a range that wraps around the end of its field, such as 22-2 or fri-mon.
-- Cron does not allow such a range, so the hint of the error suggests this equivalent: two ranges, or a list of the
-- values if the range has a step. The result uses p_names, if given, instead of numbers.
create or replace function mdm._unwrap_range(
  p_from int, p_to int, p_step int, p_first int, p_last int, p_names text[])
returns text
language sql
immutable
parallel safe
as $$
  with number as (
    select n.place, p_first + (n.place - p_first) % (p_last - p_first + 1) as value
    from generate_series(p_from, p_to + p_last - p_first + 1, p_step) n (place)),
  named as (
    select n.place, coalesce(left(p_names[n.value - p_first + 1], 3), n.value::text) as name
    from number n),
  piece as (
    select min(n.place) as place, array_agg(n.name order by n.place) as names
    from named n
    group by case when p_step = 1 then (n.place > p_last)::int else n.place end)
  select string_agg(concat_ws('-', p.names[1], nullif(p.names[cardinality(p.names)], p.names[1])), ',' order by p.place)
  from piece p;
$$;

-- Returns the numbers that one field of a cron expression matches; -1 is the last day of the month. Raises MJ005 if the
-- field is invalid.
-- Each part of the field is validated before it is expanded.
create or replace function mdm._cron_field(p_field text, p_what text, p_first int, p_last int, p_names text[])
returns int[]
language plpgsql
immutable
parallel safe
as $$
declare
  c_last_day constant int := -1;
  v_field text := coalesce(nullif(lower(p_field), ''), '-');
  v_part text;
  v_match text[];
  v_from int;
  v_to int;
  v_numbers int[] := array[]::int[];
begin
  for i in 1 .. cardinality(p_names) loop
    exit when v_field !~ '[a-z]';
    v_field := regexp_replace(v_field, format('[[:<:]](%s|%s)[[:>:]]', p_names[i], left(p_names[i], 3)),
      (p_first + i - 1)::text, 'g');
  end loop;
  foreach v_part in array string_to_array(v_field, ',') loop
    if p_what = 'day of the month' and v_part in ('l', '$') then
      v_numbers := v_numbers || c_last_day;
      continue;
    end if;
    v_match := regexp_match(v_part, '^(?:[*]|([0-9]{1,2})(?:-([0-9]{1,2}))?)(?:/([0-9]{1,2}))?$');
    v_from := coalesce(v_match[1]::int, p_first);
    -- 5/15 is 5-59/15
    v_to := coalesce(v_match[2]::int, case when v_match[3] is null then v_match[1]::int end, p_last);
    -- Sunday is both 0 and 7, as in sat-sun
    if p_what = 'weekday' and v_to = 0 and v_from > 0 then
      v_to := 7;
    end if;
    if v_to < v_from and v_to >= p_first and v_from <= p_last and v_match[3]::int is distinct from 0 then
      raise exception using errcode = 'MJ005',
        message = format('%L is not a valid %s in a cron expression', p_field, p_what),
        hint = format('A range cannot wrap around. Write %s.', array_to_string(
          array_replace(string_to_array(v_field, ','), v_part, mdm._unwrap_range(v_from, v_to,
            coalesce(v_match[3]::int, 1), p_first, case p_what when 'weekday' then 6 else p_last end,
            case when p_field ~* '[a-z]' then p_names end)), ','));
    elsif v_match is null or v_from < p_first or v_to > p_last or v_to < v_from or v_match[3]::int = 0 then
      raise exception using errcode = 'MJ005',
        message = format('%L is not a valid %s in a cron expression', p_field, p_what),
        detail = format('The allowed values are %s to %s.', p_first, p_last),
        hint = 'Use a number, a range (1-5), a list (1,3,5), a step (*/15) or *. '
          'Instead of five fields you can use a macro such as @daily, or an interval such as 15m.';
    end if;
    v_numbers := v_numbers || array(select generate_series(v_from, v_to, coalesce(v_match[3]::int, 1)));
  end loop;
  return array(select distinct u.number from unnest(v_numbers) u (number));
end
$$;

-- Returns the five fields of a cron expression, or raises MJ005.
create or replace function mdm._split_cron(p_cron text)
returns text[]
language plpgsql
immutable
parallel safe
as $$
declare
  v_fields text[] := regexp_split_to_array(btrim(left(p_cron, 200), E' \t\r\n'), E'\\s+');
  v_nth text[] := regexp_match(v_fields[5], '^([a-z0-9]+)#([1-5])$', 'i');
begin
  if cardinality(v_fields) is distinct from 5 or length(p_cron) > 200 then
    raise exception using errcode = 'MJ005',
      message = format('%L has %s than the five fields of a cron expression', left(p_cron, 50),
        case when cardinality(v_fields) > 5 or length(p_cron) > 200 then 'more' else 'fewer' end),
      hint = 'The fields are minute, hour, day of the month, month and weekday. '
        'You can also use a macro such as @daily, or an interval such as 15m.';
  end if;
  if v_nth is not null and v_fields[3] in ('*', '?') then
    raise exception using errcode = 'MJ005',
      message = format('%L is not a valid weekday in a cron expression', v_fields[5]),
      hint = format('Write %s %s %s-%s %s +%s, where + requires both day fields to match.', v_fields[1], v_fields[2],
        7 * v_nth[2]::int - 6, least(7 * v_nth[2]::int, 31), v_fields[4], v_nth[1]);
  end if;
  -- Quartz and others mark the unused day field with a question mark.
  return v_fields[1:2] || array_replace(v_fields[3:3], '?', '*') || v_fields[4]
    || array_replace(v_fields[5:5], '?', '*');
end
$$;

-- Returns the cron expression that a macro such as @daily stands for, or p_cron unchanged if it is not a macro.
create or replace function mdm._expand_macro(p_cron text)
returns text
language sql
immutable
parallel safe
as $$
  select case lower(btrim(p_cron, E' \t\r\n'))
    when '@hourly' then '0 * * * *'
    when '@daily' then '0 0 * * *'
    when '@midnight' then '0 0 * * *'
    when '@weekly' then '0 0 * * 0'
    when '@monthly' then '0 0 1 * *'
    when '@yearly' then '0 0 1 1 *'
    when '@annually' then '0 0 1 1 *'
    else p_cron
  end;
$$;

-- Returns the numbers that each field of a cron expression or macro matches. Raises MJ005 if it is invalid.
create or replace function mdm._parse_cron(
  p_cron text,
  out o_minutes int[],
  out o_hours int[],
  out o_dates int[],
  out o_months int[],
  out o_weekdays int[],
  out o_needs_both_days boolean)
returns record
language plpgsql
immutable
parallel safe
as $$
declare
  v_fields text[] := mdm._split_cron(mdm._expand_macro(p_cron));
begin
  o_minutes := mdm._cron_field(v_fields[1], 'minute', 0, 59, '{}');
  o_hours := mdm._cron_field(v_fields[2], 'hour', 0, 23, '{}');
  o_dates := mdm._cron_field(v_fields[3], 'day of the month', 1, 31, '{}');
  o_months := mdm._cron_field(v_fields[4], 'month', 1, 12,
    '{january,february,march,april,may,june,july,august,september,october,november,december}');
  o_weekdays := mdm._cron_field(regexp_replace(v_fields[5], '^[+]', ''), 'weekday', 0, 7,
    '{sunday,monday,tuesday,wednesday,thursday,friday,saturday}');
  -- as in cron: if both day fields are restricted, either one may match, unless one begins with * or +
  o_needs_both_days := v_fields[3] ~ '^[*]' or v_fields[5] ~ '^[*+]';
end
$$;

-- Returns whether a day matches the fields that _parse_cron has returned.
-- In p_dates, -1 is the last day of the month. Sunday is both 0 and 7. The planner inlines this function.
create or replace function mdm._is_cron_day(
  p_day date, p_dates int[], p_months int[], p_weekdays int[], p_needs_both_days boolean)
returns boolean
language sql
immutable
parallel safe
as $$
  select extract(month from p_day)::int = any (p_months)
    and (extract(day from p_day)::int = any (p_dates) or (-1 = any (p_dates) and extract(day from p_day + 1) = 1))::int
      + (extract(dow from p_day)::int = any (p_weekdays) or extract(isodow from p_day)::int = any (p_weekdays))::int
      >= case when p_needs_both_days then 2 else 1 end;
$$;

-- Returns the first time after p_after that a cron expression or macro matches. Raises MJ005 if the expression is
-- invalid or never matches.
-- Walks the calendar day by day, and evaluates all times of a matching day at once.
create or replace function mdm._next_cron_time(p_cron text, p_timezone text, p_after timestamptz)
returns timestamptz
language plpgsql
stable
parallel safe
as $$
declare
  v_cron record := mdm._parse_cron(p_cron);
  v_minutes int[] := v_cron.o_minutes;
  v_hours int[] := v_cron.o_hours;
  v_wall timestamp := p_after at time zone p_timezone;
  v_day date := v_wall;
  v_next timestamptz;
begin
  -- The rarest match is a leap day on a given weekday, and those are at most 40 years apart.
  for i in 0 .. 41 * 366 loop
    if mdm._is_cron_day(v_day, v_cron.o_dates, v_cron.o_months, v_cron.o_weekdays, v_cron.o_needs_both_days) then
      select min(t.at)
      into v_next
      from (
        select v_day + make_time(h.hour, m.minute, 0) as wall
        from unnest(v_hours) h (hour)
        cross join unnest(v_minutes) m (minute)
        -- Clocks change by at most two hours. So start three hours before p_after on the local clock, and the answer is
        -- among the first 400 candidates.
        where v_day + make_time(h.hour, m.minute, 0) > v_wall - interval '3 hours'
        order by 1
        limit 400) w
      -- Convert each local time to an instant. A time that daylight saving skips moves forward with the clock. A time
      -- that occurs twice has the instants "early" and "late", and normally runs only at the early one.
      cross join lateral (
        select w.wall at time zone p_timezone as late,
          (w.wall - interval '1 day') at time zone p_timezone + interval '24 hours' as early) l
      cross join lateral (values
        (case when l.early at time zone p_timezone = w.wall then l.early else l.late end),
        -- A schedule that matches every hour also runs in the repeated hour.
        (case when cardinality(v_hours) = 24 then l.late end)) t (at)
      where t.at > p_after;
      if v_next is not null then
        return v_next;
      end if;
    end if;
    v_day := v_day + 1;
  end loop;
  raise exception using errcode = 'MJ005', message = format('the cron expression %L never matches', p_cron),
    hint = 'Correct the day or the month. For the last day of the month, use L.';
end
$$;

-- Returns the interval that p_cron names, such as 15m, or NULL for a cron expression. Raises MJ005 for an interval that
-- a schedule cannot use.
create or replace function mdm._schedule_interval(p_cron text)
returns interval
language plpgsql
immutable
parallel safe
as $$
declare
  v_every interval := case when p_cron !~ '[*]' then mdm._parse_duration(p_cron) end;
begin
  -- Reject '02:00', which looks like a time of day, and months and years, which have no fixed length.
  if v_every is not null and (
    v_every < interval '1 second' or extract(epoch from v_every) % 1 <> 0 or p_cron ~* ':|mon|[0-9 ]y|p[^t]*m')
  then
    raise exception using errcode = 'MJ005', message = format('%L is not a valid interval for a schedule', p_cron),
      hint = 'Use a whole number of seconds, such as 90s or 1h30m. '
        'For a time of day, months or years, use a cron expression.';
  end if;
  return v_every;
end
$$;

-- Returns the shortest time between two runs of an expression if that is below p_limit, and otherwise NULL.
-- The gap is computed from the expression's fields, because sampling the next few runs would miss a short gap that
-- comes only once a month or year. Gaps are measured on the local clock, so that a day of 23 hours, when daylight
-- saving begins, does not make a daily schedule count as too frequent.
create or replace function mdm._gap_below(p_cron text, p_limit interval)
returns interval
language plpgsql
immutable
parallel safe
as $$
declare
  -- The calendar repeats after 28 years. One more covers the gap between two such cycles.
  c_first_day constant date := date '2001-01-01';
  c_days constant int := 29 * 366;
  v_gap interval := mdm._schedule_interval(p_cron);
  v_cron record;
  v_first_to_last interval;
begin
  if v_gap is null then
    v_cron := mdm._parse_cron(p_cron);
    select min(t.gap), max(t.at) - min(t.at)
    into v_gap, v_first_to_last
    from (
      select w.at, w.at - lag(w.at) over (order by w.at)
      from unnest(v_cron.o_hours) h (hour)
      cross join unnest(v_cron.o_minutes) m (minute)
      cross join lateral make_interval(hours => h.hour, mins => m.minute) w (at)) t (at, gap);
  end if;
  -- Which days match matters only if the last run of one day can be too close to the first run of the next day.
  if interval '1 day' - v_first_to_last < p_limit then
    select least(v_gap, make_interval(days => min(g.days)) - v_first_to_last)
    into v_gap
    from (
      select d.day - lag(d.day) over (order by d.day)
      from generate_series(0, c_days) d (day)
      where mdm._is_cron_day(
        c_first_day + d.day, v_cron.o_dates, v_cron.o_months, v_cron.o_weekdays, v_cron.o_needs_both_days)) g (days);
  end if;
  return case when v_gap < p_limit then v_gap end;
end
$$;

-- Returns a name for a time zone that is not also an abbreviation.
-- Four zones with daylight saving time share their name with an abbreviation for a fixed offset. AT TIME ZONE prefers
-- the abbreviation, and would ignore daylight saving. So use a city that has the same rules.
create or replace function mdm._time_zone(p_name text)
returns text
language sql
immutable
parallel safe
as $$
  select case upper(p_name)
    when 'CET' then 'Europe/Brussels'
    when 'MET' then 'Europe/Brussels'
    when 'EET' then 'Europe/Athens'
    when 'WET' then 'Europe/Lisbon'
    else p_name
  end;
$$;

-- Returns the latest run time of a due schedule that is not after p_now.
-- For a cron expression it uses a binary search, because a schedule may have missed millions of runs during a long
-- outage.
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
    -- After a change of the schedule, next_at can be a due run of its previous expression, and later than the
    -- interval's latest run.
    return greatest(v_at, mdm.next_time(p_schedule.cron, p_schedule.timezone, p_now) - v_every);
  end if;
  while v_seconds >= 60 loop
    v_seconds := v_seconds / 2;
    v_next := mdm.next_time(p_schedule.cron, p_schedule.timezone, v_at + make_interval(secs => v_seconds));
    v_at := case when v_next <= p_now then v_next else v_at end;
  end loop;
  return v_at;
end
$$;
