-- Four zones with daylight saving time share their name with a fixed-offset abbreviation, which AT TIME ZONE prefers.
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

comment on function mdm._time_zone(text) is 'Returns a name for the zone that is not also an abbreviation. Private.';
