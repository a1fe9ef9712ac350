-- Parsing the durations, times and rates that arrive as text in JSON arguments.

-- Parses a duration such as 30s, 1h30m or 2 days into hours and seconds. Returns NULL if the text is not a duration.
-- The grammar is that of util/durations.py. A cast to interval would guess: it reads '1,5 hours' as 29 hours.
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
    -- a capital M could mean minutes or months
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

-- Casts text to an interval. Returns NULL if it is invalid or would be misread.
-- Settings in SQL also take PostgreSQL's other interval literals, except for the forms that it misreads.
create or replace function mdm._cast_interval(p_text text)
returns interval
language plpgsql
as $$
begin
  -- a decimal comma, a number without a unit ('1h30', '1 000 s'), brackets, or a capital M outside ISO 8601
  if p_text ~* '[0-9] *, *[0-9]|[a-z] *[0-9.]+ *$|(^| )[0-9]+ +[0-9.]+ *[a-z]|infinity|[][{}]'
    or p_text ~ '^[^P]*[0-9] *M(?![A-Za-z])'
  then
    return null;
  end if;
  return p_text::interval;
exception
  when data_exception then
    return null;
end
$$;

-- Parses the duration in a setting of a kind or job. Returns NULL if the text is not a duration.
create or replace function mdm._setting_duration(p_text text)
returns interval
language plpgsql
as $$
begin
  -- a number without a unit is seconds
  return coalesce(
    mdm._parse_duration(regexp_replace(p_text, '^ *([+-]?[0-9.]+) *$', E'\\1s')), mdm._cast_interval(p_text));
end
$$;

-- Parses a time that arrives as text in JSON. A plain duration counts from now, and backward if p_past is true. Raises
-- MJ005, naming p_name, for an ambiguous form, and a data exception for an impossible date.
-- The grammar is that of util/durations.py. A cast to timestamptz would guess: it reads '05.01.2026' as 1 May, and
-- 'UTC+1' as one hour behind UTC. Unlike the Python parser, this function also takes PostgreSQL's own literals where
-- they are unambiguous.
create or replace function mdm._parse_time(p_text text, p_name text, p_past boolean)
returns timestamptz
language plpgsql
as $$
declare
  v_text text;
  v_iso text[];
  v_distance interval;
begin
  -- A fast path for the form that programs send, possibly for every job of a large batch.
  if p_text is null or p_text ~ '^[0-9]{4}-..-..[T ]..:..:..(?:[.][0-9]{1,6})?(?:Z|[+-][0-9:]{2,5})$' then
    return p_text::timestamptz;
  end if;

  v_text := btrim(regexp_replace(p_text, E'[ \t\r\n\\u00a0]+', ' ', 'g'));
  v_iso := regexp_match(lower(v_text), '^([0-9]{4}-[0-9]{2}-[0-9]{2}|[0-9]{8})'
    '(?:[t ]([01][0-9]|2[0-3])(?::?([0-5][0-9])(?::?([0-5][0-9])(?:[.,]([0-9]+))?)?)?'
    ' ?(z|utc|gmt|[+-](?:0[0-9]|1[0-5])(?::?[0-5][0-9])?)?)?$');
  if v_iso is not null then
    return format('%s %s:%s:%s.%s %s', v_iso[1], coalesce(v_iso[2], '00'), coalesce(v_iso[3], '00'),
      coalesce(v_iso[4], '00'), coalesce(left(v_iso[5], 6), '0'), v_iso[6])::timestamptz;
  end if;

  -- '12:00' looks like a time of day, and a sign could point either way
  if v_text !~ '[:+-]' then
    v_distance := mdm._parse_duration(regexp_replace(v_text, '^in | ago$', '', 'i'));
  end if;
  if v_distance is not null then
    return statement_timestamp()
      + case when v_text ~* ' ago$' or (p_past and v_text !~* '^in ') then -v_distance else v_distance end;
  end if;

  if v_text ~* '(:[0-9.]+|[ap]m| [0-9]+) ?(?![ap]m)[a-z/]+ ?[+-] ?[0-9:]*[1-9]|(utc|gmt) ?[+-] ?[0-9:]*[1-9]' or not (
    v_text ~* '^([0-9]{4,}[-/.][0-9]{1,2}[-/.]|now$|today|tomorrow|yesterday|epoch$|[+-]?infinity$)'
    -- with the year last, the day must be above 12, unless the session was set up to read the day first
    or (v_text ~ '^[0-9]{1,2}[-/.][0-9]{1,2}[-/.][0-9]{4}'
      and (v_text ~ '^([0-9]+[-/.])?(1[3-9]|[23][0-9])[-/.]' or current_setting('datestyle') ~ 'DMY'))
    or v_text ~* '(^|[ -])(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*[ ,-](.* )?[0-9]{4}')
  then
    raise exception using errcode = 'MJ005', message = format('%s is not a valid time: %L', p_name, left(p_text, 100)),
      hint = 'Use ISO 8601 with an offset, such as 2030-01-31T12:00:00+01:00, or a duration such as 2h.';
  end if;
  return v_text::timestamptz;
end
$$;

-- Rewrites a rate such as 100/min or 500/day as aa_job_kind stores it. Raises MJ005, naming p_name, for an invalid or
-- ambiguous rate.
-- aa_job_kind stores rates per s, m or h. Any other period becomes a rate per hour, rounded down.
create or replace function mdm._parse_rate(p_text text, p_name text)
returns text
language plpgsql
as $$
declare
  v_parts text[] := regexp_match(
    btrim(regexp_replace(p_text, E'[ \t\r\n\\u00a0]+', ' ', 'g')), '^([0-9.,]{1,30}) ?/ ?([0-9.]*) ?([A-Za-z]+)$');
  v_seconds numeric := extract(epoch from mdm._parse_duration(coalesce(nullif(v_parts[2], ''), '1') || v_parts[3]));
  v_rate text;
begin
  -- Nobody writes three decimals that end in a zero, but many write thousands like that.
  if v_parts[1] ~ ',|^[1-9][0-9]{0,2}[.]([0-9]{2}0|[0-9]{3}([.][0-9]{3})+)$' then
    raise exception using errcode = 'MJ005',
      message = format('%s has an ambiguous number: %L', p_name, left(p_text, 100)),
      detail = 'A point or a comma can separate thousands or decimals.',
      hint = 'Write no thousands separator, and decimals with a point and no final zero, such as "1500/h" or "1.5/h".';
  end if;
  if v_parts[1] ~ '^[0-9]+([.][0-9]+)?$' and v_seconds > 0 then
    v_rate := case v_seconds
      when 1 then v_parts[1] || '/s'
      when 60 then v_parts[1] || '/m'
      when 3600 then v_parts[1] || '/h'
      else trim_scale(trunc(v_parts[1]::numeric * 3600 / v_seconds, 6)) || '/h'
    end;
  end if;
  -- The columns have the same check, but its error would not say how to write a rate.
  if v_rate is null or v_rate !~ '^(?=.*[1-9])[0-9]{1,9}([.][0-9]{1,6})?/[smh]$' then
    raise exception using errcode = 'MJ005', message = format('%s is not a rate: %L', p_name, left(p_text, 100)),
      hint = 'Use a number above 0 per unit of time, such as "14/s", "100/min" or "500/day", with at most 9 digits '
        'and 6 decimals. null removes the limit, and pause_kind stops a kind.';
  end if;
  return v_rate;
end
$$;

-- Converts a rate such as 14/s, 100/m or 0.5/h to jobs per second.
-- The constraints of aa_job_kind have validated the rate. Inlined.
create or replace function mdm._per_second(p_rate text)
returns double precision
language sql
immutable
parallel safe
as $$
  select split_part(p_rate, '/', 1)::float8 / case right(p_rate, 1) when 's' then 1 when 'm' then 60 else 3600 end;
$$;
