-- Finds secret values in a text. The values come from _redacted_values, and redact_texts puts the parts together.
--
-- Programs escape a value in too many ways to list: each JSON or URL encoder has its own set of safe characters. So the
-- text is decoded instead, and the values are looked up in each reading of it. A match is a range of positions in the
-- original text. Nothing is replaced until all are known, because a replacement would break an overlapping match.

-- Returns the character that an escape sequence of JSON, Python or a URL stands for.
create or replace function mdm._unescape(p_escape text)
returns text
language sql
stable
parallel safe
as $$
  select case
    when length(p_escape) = 2 then translate(right(p_escape, 1), 'bfnrt', e'\b\f\n\r\t')
    when length(p_escape) = 4 then unistr('\00' || right(p_escape, 2))
    when p_escape ^@ '\u' or p_escape ^@ '\U' then unistr(p_escape)
    else convert_from(decode(translate(p_escape, '%\x', ''), 'hex'), 'UTF8')
  end;
$$;

-- Returns the readings of a text: as it is, without backslash escapes, and without the percent escapes of a URL, in
-- which a plus sign may be a space. A reading consists of pieces, each an escape or plain text. starts has their
-- positions in the reading, and origins those in p_text.
create or replace function mdm._readings(p_text text)
returns table (reading text, starts int[], origins int[])
language plpgsql
stable
parallel safe
as $$
declare
  -- These match only valid characters other than NUL, so that decoding never fails. H is a hexadecimal digit, and T a
  -- byte that continues a UTF-8 character.
  c_multibyte constant text := replace('%(?:[cC][2-9a-fA-F]|[dD]H)T|%[eE](?:0%[abAB]H|[dD]%[89]H|[1-9a-cefA-CEF]T)T'
    '|%[fF](?:0%[9abAB]H|[1-3]T|4%8H)TT', 'T', '%[89abAB]H');
  c_percent constant text := replace('%(?!00)[0-7]H|' || c_multibyte, 'H', '[0-9a-fA-F]');
  c_backslash constant text := replace('\\[bfnrt"''/\\]|\\x(?!00)HH|\\u(?!0000|[dD][89a-fA-F])H{4}'
    '|\\u[dD][89abAB]HH\\u[dD][c-fC-F]HH|\\U00(?:0[1-9a-fA-F]|10)H{4}|' || replace(c_multibyte, '%', '\\x'),
    'H', '[0-9a-fA-F]');
begin
  return query
  with source (text, lead, pattern) as (
    values (p_text, '\', c_backslash || '|[^\\]+|.'), (p_text, '%', c_percent || '|[^%]+|.'),
      (case when strpos(p_text, '+') > 0 then replace(p_text, '+', ' ') end, '%', c_percent || '|[^%]+|.'))
  select p_text, '{1}'::int[], '{1}'::int[]
  union all
  select r.text, r.starts, r.origins
  from source s
  cross join lateral (
    select string_agg(p.text, '' order by p.place) as text,
      1 || array_agg(p.next_start order by p.place) as starts,
      1 || array_agg(p.next_origin order by p.place) as origins
    from (
      select m.place, d.text, (1 + sum(length(d.text)) over w)::int as next_start,
        (1 + sum(length(m.piece[1])) over w)::int as next_origin
      from regexp_matches(s.text, s.pattern, 'g') with ordinality m (piece, place)
      cross join lateral (
        select case when m.piece[1] ^@ s.lead and m.piece[1] <> s.lead then mdm._unescape(m.piece[1])
          else m.piece[1] end) d (text)
      window w as (order by m.place)) p) r
  where (strpos(s.text, s.lead) > 0 or s.text <> p_text)
    and r.text <> p_text;
end
$$;

-- Returns the positions in the original text of p_length characters of a reading.
create or replace function mdm._original_range(p_start int, p_length int, p_starts int[], p_origins int[])
returns int4range
language sql
immutable
parallel safe
as $$
  select int4range(
    p_start + p_origins[width_bucket(p_start, p_starts)] - p_starts[width_bucket(p_start, p_starts)],
    p_start + p_length + p_origins[width_bucket(p_start + p_length, p_starts)]
      - p_starts[width_bucket(p_start + p_length, p_starts)]);
$$;

-- Returns a regular expression for a value that is too short to be distinct, and so counts only as a whole word.
-- Returns NULL for a longer one.
create or replace function mdm._word_pattern(p_value text)
returns text
language sql
immutable
parallel safe
as $$
  select case
    when length(p_value) < 4 then '(?<!\w)' || regexp_replace(p_value, '([^\w])', '\\\1', 'g') || '(?!\w)'
  end;
$$;

-- Returns the first characters of a value. They identify a long value that a text quotes only in part.
create or replace function mdm._value_start(p_value text)
returns text
language sql
immutable
parallel safe
as $$
  select left(p_value, 32);
$$;

-- Returns the positions at which a text quotes a value.
create or replace function mdm._value_positions(p_text text, p_value text)
returns setof int
language sql
immutable
parallel safe
as $$
  select (sum(length(g.gap) + length(p_value)) over (order by g.place) - length(p_value) + 1)::int
  from coalesce(regexp_split_to_array(p_text, mdm._word_pattern(p_value)), string_to_array(p_text, p_value)) a (gaps)
  cross join lateral unnest(trim_array(a.gaps, 1)) with ordinality g (gap, place);
$$;

-- Returns the length of the longest beginning of p_text that occurs in p_value.
create or replace function mdm._shared_length(p_text text, p_value text)
returns int
language plpgsql
immutable
parallel safe
as $$
declare
  v_low int := 0;
  v_high int := length(p_text);
  v_middle int;
begin
  while v_low < v_high loop
    v_middle := (v_low + v_high + 1) / 2;
    if strpos(p_value, left(p_text, v_middle)) > 0 then
      v_low := v_middle;
    else
      v_high := v_middle - 1;
    end if;
  end loop;
  return v_low;
end
$$;

-- Returns the parts of a truncated text that are left of the values at which it was cut. A traceback loses its start,
-- and an error its end. The cut may also have split an escape sequence.
create or replace function mdm._cut_values(p_text text, p_values text[])
returns table (start int, length int)
language plpgsql
immutable
parallel safe
as $$
declare
  c_escape_length constant int := 16;
  c_distinct_length constant int := 4;
  c_head constant text := left(p_text, 2 * c_escape_length);
  c_probe constant text := substr(c_head, c_escape_length + 1);
  c_body constant text := substr(p_text, c_escape_length + 1);
  c_unsplit constant text := regexp_replace(right(p_text, 64), '([\\%][uUx]?[0-9a-fA-F]{0,7}){1,4}$', '');
  c_tail_start constant int := length(p_text) - length(right(p_text, 64)) + 1;
begin
  return query
  with secret (text) as (
    select v.text from unnest(p_values) v (text) where length(v.text) > c_distinct_length)
  -- The text begins with much of a value,
  select 1, c_escape_length + mdm._shared_length(c_body, string_agg(s.text, chr(1) order by s.text))
  from secret s
  where length(c_probe) = c_escape_length
    and strpos(s.text, c_probe) > 0
  having count(*) > 0
  union all
  -- or with its last few characters,
  select 1, length(c_head) + 1 - strpos(reverse(c_head), reverse(right(s.text, c_distinct_length)))
  from secret s
  where strpos(c_head, right(s.text, c_distinct_length)) > 0
  union all
  -- or it ends with its first few.
  select c_tail_start + n.start - 1, length(p_text) + 2 - c_tail_start - n.start
  from generate_series(1, length(c_unsplit) - c_distinct_length + 1) n (start)
  cross join lateral substr(c_unsplit, n.start) e (text)
  where left(e.text, c_distinct_length) in (select left(s.text, c_distinct_length) from secret s)
    and exists (select from secret s where s.text ^@ e.text);
end
$$;

-- Returns whether a text is so long that a worker may have truncated it.
create or replace function mdm._may_be_cut(p_text text)
returns boolean
language sql
immutable
parallel safe
as $$
  select octet_length(p_text) >= 8000;
$$;

-- Returns the positions of a text that belong to a value in any of its readings. p_quoted are the values whose start
-- occurs in one. If a long value is not complete, its end is unknown, so the rest of the text counts too. p_cut are the
-- values at which the text may have been cut, or NULL.
create or replace function mdm._secret_ranges(p_text text, p_quoted text[], p_cut text[])
returns int4multirange
language plpgsql
stable
parallel safe
as $$
begin
  return (
    with reading as materialized (
      select r.reading as text, r.starts, r.origins from mdm._readings(p_text) r),
    known (ranges) as materialized (
      select coalesce(range_agg(mdm._original_range(m.start, m.length, r.starts, r.origins)), '{}')
      from reading r
      cross join lateral (
        select mdm._value_positions(r.text, v.text), length(v.text)
        from unnest(p_quoted) v (text)
        where strpos(r.text, v.text) > 0
        union all
        select c.start, c.length
        from mdm._cut_values(r.text, p_cut) c
        where p_cut is not null) m (start, length))
    select k.ranges + (
      select coalesce(range_agg(int4range(lower(o.range), null)), '{}')
      from (select distinct mdm._value_start(v.text) from unnest(p_quoted) v (text)
        where v.text <> mdm._value_start(v.text)) s (text)
      cross join reading r
      cross join lateral mdm._value_positions(r.text, s.text) p (start)
      cross join lateral mdm._original_range(p.start, length(s.text), r.starts, r.origins) o (range)
      where not k.ranges @> o.range)
    from known k);
end
$$;

-- Returns a text with chr(1) for each character of the values that it quotes literally. The longest value comes first.
-- A short value also counts as a word where it touches a masked one.
create or replace function mdm._mask_literal_values(p_text text, p_quoted text[])
returns text
language plpgsql
immutable
parallel safe
as $$
declare
  v_text text := p_text;
  v_value text;
  v_start int;
begin
  foreach v_value in array p_quoted loop
    v_text := coalesce(regexp_replace(v_text, mdm._word_pattern(v_value), repeat(chr(1), length(v_value)), 'g'),
      replace(v_text, v_value, repeat(chr(1), length(v_value))));
    v_start := case when v_value <> mdm._value_start(v_value) then strpos(v_text, mdm._value_start(v_value)) end;
    if v_start > 0 then
      v_text := rpad(left(v_text, v_start - 1), length(v_text), chr(1));
    end if;
  end loop;
  return v_text;
end
$$;
