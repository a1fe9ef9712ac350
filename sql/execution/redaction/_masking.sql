-- Finds secret values in a text. The values come from _redacted_values, and redact_texts puts the parts together.
--
-- Programs escape a value in too many ways to list: each JSON or URL encoder has its own set of safe characters. So the
-- text is decoded instead, and the values are looked up in each reading of it. A match is a range of positions in the
-- original text. Nothing is replaced until all are known, because a replacement would break an overlapping match.
--
-- A regular expression for all spellings of a value would need no decoding. But compiling one for each value costs as
-- much in a short error, and far more for a long value or for thousands of them.

-- Returns the character that an escape sequence of JSON, Python or a URL stands for, or those of a run of long ones.
create or replace function mdm._unescape(p_escape text)
returns text
language sql
stable
parallel safe
as $$
  select case
    when length(p_escape) = 2 then translate(right(p_escape, 1), 'bfnrt', E'\b\f\n\r\t')
    when length(p_escape) = 4 then unistr(E'\\00' || right(p_escape, 2))
    when p_escape ^@ E'\\u' or p_escape ^@ E'\\U' then unistr(p_escape)
    else convert_from(decode(translate(p_escape, E'%\\x', ''), 'hex'), 'UTF8')
  end;
$$;

-- Returns the readings of a text: as it is, without backslash escapes, and without the percent escapes of a URL, in
-- which a plus sign may be a space. A reading consists of pieces, each plain text or escapes of equal length. starts
-- has their positions in the reading, and origins those in p_text.
create or replace function mdm._text_readings(p_text text)
returns table (reading text, starts int[], origins int[])
language plpgsql
stable
parallel safe
set standard_conforming_strings = on
as $$
declare
  -- These match only valid characters other than NUL, so that decoding never fails. H is a hexadecimal digit, and T a
  -- byte that continues a UTF-8 character.
  c_multibyte constant text := replace('(?:%(?:[cC][2-9a-fA-F]|[dD]H)T)+'
    '|(?:%[eE](?:0%[abAB]H|[dD]%[89]H|[1-9a-cefA-CEF]T)T)+|%[fF](?:0%[9abAB]H|[1-3]T|4%8H)TT', 'T', '%[89abAB]H');
  c_percent constant text := replace('%(?:0[1-9a-fA-F]|[1-7]H)|' || c_multibyte, 'H', '[0-9a-fA-F]');
  c_backslash constant text := replace('\\[bfnrt"''/\\]|\\x(?:0[1-9a-fA-F]|[1-9a-fA-F]H)'
    '|(?:\\u(?:000[1-9a-fA-F]|00[1-9a-fA-F]H|0[1-9a-fA-F]HH|[1-9a-cefA-CEF]HHH|[dD][0-7]HH))+'
    '|\\u[dD][89abAB]HH\\u[dD][c-fC-F]HH|\\U00(?:0[1-9a-fA-F]|10)H{4}|' || replace(c_multibyte, '%', '\\x'),
    'H', '[0-9a-fA-F]');
begin
  return query select p_text, '{1}'::int[], '{1}'::int[];
  if p_text !~ '[\\%+]' then
    return;
  end if;
  return query
  with source (text, lead, pattern) as (
    values (p_text, '\', c_backslash || '|[^\\]+|.'), (p_text, '%', c_percent || '|[^%]+|.'),
      (case when strpos(p_text, '+') > 0 then replace(p_text, '+', ' ') end, '%', c_percent || '|[^%]+|.'))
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

-- Returns the position in the original text of a reading's character.
create or replace function mdm._original_position(p_position int, p_starts int[], p_origins int[])
returns int
language plpgsql
immutable
parallel safe
as $$
declare
  c_piece constant int := width_bucket(p_position, p_starts);
begin
  return p_origins[c_piece] + (p_position - p_starts[c_piece])
    * coalesce((p_origins[c_piece + 1] - p_origins[c_piece]) / (p_starts[c_piece + 1] - p_starts[c_piece]), 1);
end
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
    when length(p_value) < 4 then E'(?<!\\w)' || regexp_replace(p_value, E'\\W', E'\\\\\\&', 'g') || E'(?!\\w)'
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
  c_unsplit constant text := regexp_replace(right(p_text, 64), E'([\\\\%][uUx]?[0-9a-fA-F]{0,7}){1,4}$', '');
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

-- Returns a text with chr(1) for each character that belongs to a value in any of its readings. If a long value is not
-- complete, its end is unknown, so the rest of the text counts too.
create or replace function mdm._mask_values(p_text text, p_values text[], p_may_be_cut boolean)
returns text
language plpgsql
stable
parallel safe
as $$
declare
  v_text text := p_text;
  v_secret int4multirange := int4multirange();
  v_starts int4multirange := int4multirange();  -- of long values
  v_reading record;
  v_quoted text[];
  v_span text;
begin
  for v_reading in select r.reading as text, r.starts, r.origins from mdm._text_readings(p_text) r loop
    v_quoted := array(
      select v.text
      from unnest(p_values) v (text)
      where strpos(v_reading.text, mdm._value_start(v.text)) > 0
      order by length(v.text) desc);
    continue when v_quoted = '{}' and not p_may_be_cut;
    if v_reading.text = p_text then
      v_text := mdm._mask_literal_values(p_text, v_quoted);
    end if;
    select v_secret + coalesce(range_agg(o.range) filter (where not m.is_start), '{}'),
      v_starts + coalesce(range_agg(o.range) filter (where m.is_start), '{}')
    into v_secret, v_starts
    from (
      select mdm._value_positions(v_reading.text, n.text), length(n.text), n.is_start
      from (
        select v.text, false from unnest(v_quoted) v (text)
        union
        select mdm._value_start(v.text), true from unnest(v_quoted) v (text) where v.text <> mdm._value_start(v.text)
      ) n (text, is_start)
      where strpos(v_reading.text, n.text) > 0
      union all
      select c.start, c.length, false
      from mdm._cut_values(v_reading.text, p_values) c
      where p_may_be_cut) m (start, length, is_start)
    cross join lateral int4range(mdm._original_position(m.start, v_reading.starts, v_reading.origins),
      mdm._original_position(m.start + m.length, v_reading.starts, v_reading.origins)) o (range);
  end loop;

  if not v_starts <@ v_secret then
    v_secret := v_secret + int4multirange(int4range(lower(v_starts - v_secret), length(p_text) + 1));
  end if;
  if isempty(v_secret) then
    return v_text;
  end if;
  select string_agg(case when v_secret @> c.place then chr(1) else c.letter end, '' order by c.place)
  into v_span
  from rows from (string_to_table(substr(v_text, lower(v_secret), upper(v_secret) - lower(v_secret)), null),
    generate_series(lower(v_secret), upper(v_secret) - 1)) c (letter, place);
  return overlay(v_text placing v_span from lower(v_secret));
end
$$;

-- Returns the strings in the same order, with "[redacted]" for each of the secret values.
-- Masking has a fixed cost, so the strings go together, with chr(2) between them. After a shortened value the rest of
-- the text is masked, including the separators. The next round therefore begins with the string after that value.
create or replace function mdm._mask_strings(p_strings text[], p_values text[])
returns setof text
language plpgsql
stable
parallel safe
as $$
declare
  c_most_together constant int := 200;
  c_strings constant text[] := array(select replace(s.text, chr(2), chr(3)) from unnest(p_strings) s (text));
  c_values constant text[] := array(select replace(v.text, chr(2), chr(3)) from unnest(p_values) v (text));
  v_together int := c_most_together;
  v_next int := 1;
  v_masked text[];
begin
  while v_next <= cardinality(c_strings) loop
    v_masked := string_to_array(
      mdm._mask_values(array_to_string(c_strings[v_next:v_next + v_together - 1], chr(2)), c_values, false), chr(2));
    return query
      select case
        when m.text = m.plain then m.original
        else regexp_replace(m.text, chr(1) || '+', '[redacted]', 'g')
      end
      from unnest(v_masked, c_strings[v_next:v_next + cardinality(v_masked) - 1],
        p_strings[v_next:v_next + cardinality(v_masked) - 1]) m (text, plain, original);
    v_next := v_next + cardinality(v_masked);
    v_together := least(2 * cardinality(v_masked), c_most_together);
  end loop;
end
$$;
