-- Expands one field of a cron expression. Each part is validated before it is expanded.
create or replace function mdm._cron_field(p_field text, p_what text, p_first int, p_last int, p_names text[])
returns int[]
language plpgsql
immutable
parallel safe
as $$
declare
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
      v_numbers := v_numbers || -1;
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
    if v_match is null or v_from < p_first or v_to > p_last or v_to < v_from or v_match[3]::int = 0 then
      perform mdm._raise('MJ005', format('%L is not a valid %s in a cron expression', p_field, p_what),
        format('The allowed values are %s to %s.', p_first, p_last),
        'Use a number, a range (1-5), a list (1,3,5), a step (*/15) or *. '
        'Instead of five fields you can use a macro such as @daily, or an interval such as 30s.');
    end if;
    v_numbers := v_numbers || array(select generate_series(v_from, v_to, coalesce(v_match[3]::int, 1)));
  end loop;
  return array(select distinct u.number from unnest(v_numbers) u (number));
end
$$;

comment on function mdm._cron_field(text, text, int, int, text[]) is
  'Returns the numbers that a cron field matches; -1 is the last day of the month. Raises MJ005 if invalid. Private.';
