-- Turns what somebody has typed into a query for the vectors of mdm.folded_vector.
create or replace function mdm.folded_query(p_text text)
returns tsquery
language sql
immutable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  -- Each word goes through the parser that made the vectors, which also quotes it. A lexeme holds 500 characters.
  with spellings as (
    select distinct w.place, w.word, q.query::text as query
    from string_to_table(mdm._fold_text(left(p_text, 1000)) collate ucs_basic, ' ') with ordinality w (word, place)
    cross join lateral unnest(mdm._spellings_of_word(btrim(w.word, ''''))) s (spelling)
    cross join lateral (select plainto_tsquery('simple', nullif(left(s.spelling, 500), ''))) q (query)
    where numnode(q.query) > 0
  ),
  words as (
    select s.place, string_agg(s.query || case s.place when l.place then ':*' else '' end, ' | ' order by s.query)
      -- A number also finds a key, which has weight A, with leading zeros. In attributes, 0,125 would find 0,0125.
      -- Each width is another lookup in the index, so long searches do without.
      || concat((
        select string_agg(' | ' || lpad(s.word, width, '0') || ':A', '' order by width)
        from generate_series(4, 18) width
        where s.word ~ '^[0-9]{3,}$' and width > length(s.word) and length(p_text) <= 60)) query
    from spellings s
    cross join (select max(s.place) from spellings s) l (place)
    group by s.place, s.word
  )
  select string_agg('(' || w.query || ')', ' & ' order by w.place)::tsquery
  from words w;
$$;

comment on function mdm.folded_query(text) is
  'Returns a query for the vectors of mdm.folded_vector. Every word of the text must occur, and the last may be '
  'unfinished. In a text of up to 60 characters, a number of three or more digits also finds a key that pads it with '
  'zeros, to at most 18 digits. The text has no operators, and never causes an error. Only its first 1,000 characters '
  'count. Returns NULL, which finds nothing, if it has no word. Call it in FROM, or a prepared statement may call it '
  'for each row.';
