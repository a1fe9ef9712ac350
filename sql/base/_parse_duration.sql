-- The duration grammar of jobrunner/durations.py. A cast to interval guesses: it reads '1,5 hours' as 29 hours.
create or replace function mdm._parse_duration(p_text text)
returns interval
language plpgsql
immutable
parallel safe
as $$
declare
  c_number constant text := '(?:[0-9]+(?:[.][0-9]+)?|[.][0-9]+)';
  c_term constant text := '(' || c_number || ') ?([a-z]+)';
  -- as in PostgreSQL: a month is 30 days, and every 12 months are a year of 365.25 days
  c_month constant int := 2592000;
  c_year constant bigint := 31557600;
  v_text text := btrim(regexp_replace(p_text, E'[ \t\r\n\\u00a0]+', ' ', 'g'));
  v_terms text := regexp_replace(lower(v_text), '^(@ )?[+-]?', '');
  v_match text[];
  v_seconds numeric := 0;
  v_months numeric := 0;
begin
  if v_text is null or v_text !~ '^[ -~]{1,100}$' then
    return null;
  end if;
  v_match := regexp_match(v_terms, format('^p((?:%1$s[ymwd])*)(?:t((?:%1$s[hms])+))?$', c_number));
  v_terms := case
    when v_match is not null then concat(replace(v_match[1], 'm', 'mon'), v_match[2])
    -- minutes to some people, months to others
    when v_text ~ '[0-9] ?M(?![A-Za-z])' then ''
    else regexp_replace(v_terms, '(^| )([0-9]+):([0-5][0-9])(?::([0-5][0-9](?:[.][0-9]+)?))?$', E'\\1\\2h\\3m0\\4s')
  end;
  if v_terms !~ format('^%1$s(?:(?:, | )?%1$s)*$', c_term) then
    return null;
  end if;

  for v_match in select regexp_matches(v_terms, c_term, 'g') loop
    if v_match[2] in ('mon', 'mons', 'month', 'months') then
      v_months := v_months + v_match[1]::numeric;
    elsif v_match[2] in ('y', 'yr', 'yrs', 'year', 'years') then
      v_months := v_months + v_match[1]::numeric * 12;
    else
      -- an unknown unit makes the sum NULL
      v_seconds := v_seconds + v_match[1]::numeric * case
        when v_match[2] in ('us', 'usec', 'usecs', 'microsecond', 'microseconds') then 0.000001
        when v_match[2] in ('ms', 'msec', 'msecs', 'millisecond', 'milliseconds') then 0.001
        when v_match[2] in ('s', 'sec', 'secs', 'second', 'seconds') then 1
        when v_match[2] in ('m', 'min', 'mins', 'minute', 'minutes') then 60
        when v_match[2] in ('h', 'hr', 'hrs', 'hour', 'hours') then 3600
        when v_match[2] in ('d', 'day', 'days') then 86400
        when v_match[2] in ('w', 'week', 'weeks') then 604800
      end;
    end if;
  end loop;
  v_seconds := v_seconds + div(v_months, 12) * c_year + mod(v_months, 12) * c_month;
  if v_seconds > 1000 * c_year then
    return null;
  end if;
  v_seconds := round(case when v_text ~ '-' then -v_seconds else v_seconds end, 6);
  return make_interval(hours => div(v_seconds, 3600)::int, secs => mod(v_seconds, 3600));
end
$$;

comment on function mdm._parse_duration(text) is
  'Parses a duration such as 30s, 1h30m or 2 days into hours and seconds. NULL if the text is not one. Private.';
