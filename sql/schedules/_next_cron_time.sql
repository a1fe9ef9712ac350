-- Walks the calendar day by day, and evaluates all times of a matching day at once.
create or replace function mdm._next_cron_time(p_cron text, p_timezone text, p_after timestamptz)
returns timestamptz
language plpgsql
stable
parallel safe
as $$
declare
  v_fields text[] := regexp_split_to_array(btrim(left(p_cron, 200), E' \t\r\n'), '\s+');
  v_minutes int[] := mdm._cron_field(v_fields[1], 'minute', 0, 59, '{}');
  v_hours int[] := mdm._cron_field(v_fields[2], 'hour', 0, 23, '{}');
  v_dates int[] := mdm._cron_field(v_fields[3], 'day of the month', 1, 31, '{}');
  v_months int[] := mdm._cron_field(v_fields[4], 'month', 1, 12,
    '{january,february,march,april,may,june,july,august,september,october,november,december}');
  v_weekdays int[] := mdm._cron_field(v_fields[5], 'weekday', 0, 7,
    '{sunday,monday,tuesday,wednesday,thursday,friday,saturday}');
  v_wall timestamp := p_after at time zone p_timezone;
  v_day date := v_wall;
  v_on_date boolean;
  v_on_weekday boolean;
  v_next timestamptz;
begin
  if cardinality(v_fields) > 5 or length(p_cron) > 200 then
    perform mdm._raise('MJ005', format('%L has more than the five fields of a cron expression', left(p_cron, 50)), null,
      'The fields are minute, hour, day of the month, month and weekday. For seconds, use an interval such as 30s.');
  end if;
  -- leap days are at most eight years apart
  for i in 0 .. 3000 loop
    v_on_date := extract(day from v_day) = any (v_dates) or (-1 = any (v_dates) and extract(day from v_day + 1) = 1);
    v_on_weekday := extract(dow from v_day) = any (v_weekdays) or extract(isodow from v_day) = any (v_weekdays);
    -- as in cron: if both day fields are restricted, either one may match
    if extract(month from v_day) = any (v_months)
      and (case when v_fields[3] ~ '^\*' or v_fields[5] ~ '^\*' then v_on_date and v_on_weekday else v_on_date or v_on_weekday end)
    then
      select min(t.at)
      into v_next
      from (
        select v_day + make_time(h.hour, m.minute, 0) as wall
        from unnest(v_hours) h (hour)
        cross join unnest(v_minutes) m (minute)
        -- clocks change by at most two hours, so the answer is among the first candidates
        where v_day + make_time(h.hour, m.minute, 0) > v_wall - interval '3 hours'
        order by 1
        limit 400) w
      -- a skipped time moves forward with the clock; early and late are the two occurrences of a repeated time
      cross join lateral (
        select w.wall at time zone p_timezone as late, (w.wall - interval '1 day') at time zone p_timezone + interval '24 hours' as early) l
      cross join lateral (values
        (case when l.early at time zone p_timezone = w.wall then l.early else l.late end),
        -- a schedule that matches every hour also runs in the repeated hour
        (case when cardinality(v_hours) = 24 then l.late end)) t (at)
      where t.at > p_after;
      if v_next is not null then
        return v_next;
      end if;
    end if;
    v_day := v_day + 1;
  end loop;
  perform mdm._raise('MJ005', format('the cron expression %L never matches', p_cron),
    format('No day in the eight years after %s matches it.', coalesce(p_after::text, 'NULL')),
    'Correct the day or the month. For the last day of the month, use L.');
  return null;
end
$$;

comment on function mdm._next_cron_time(text, text, timestamptz) is
  'Returns the next match of a five-field cron expression. Raises MJ005 if it is invalid or never matches. Private.';
