-- The time grammar of jobrunner/durations.py. A cast to timestamptz guesses: it reads '05.01.2026' as 1 May, and
-- 'UTC+1' as one hour behind UTC. Unlike Python, this also takes PostgreSQL's own literals where they are unambiguous.
create or replace function mdm._parse_time(p_text text, p_name text, p_past boolean)
returns timestamptz
language plpgsql
as $$
declare
  v_text text;
  v_iso text[];
  v_distance interval;
begin
  -- what programs send, possibly for every job of a large batch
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
  v_distance := case when v_text !~ '[:+-]' then mdm._parse_duration(regexp_replace(v_text, '^in | ago$', '', 'i')) end;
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
    perform mdm._raise('MJ005', format('%s is not a valid time: %L', p_name, left(p_text, 100)), null,
      'Use ISO 8601 with an offset, such as 2030-01-31T12:00:00+01:00, or a duration such as 2h.');
  end if;
  return v_text::timestamptz;
end
$$;

comment on function mdm._parse_time(text, text, boolean) is
  'Parses a time inside JSON. A plain duration counts backward if p_past is true. Raises MJ005, naming p_name, for '
  'an ambiguous form, and a data exception for an impossible date. Private.';
