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
    select distinct w.place, q.query::text as query
    from string_to_table(mdm._fold_text(left(p_text, 1000)) collate ucs_basic, ' ') with ordinality w (word, place)
    cross join lateral unnest(mdm._spellings_of_word(btrim(w.word, ''''))) s (spelling)
    cross join lateral (select plainto_tsquery('simple', nullif(left(s.spelling, 500), ''))) q (query)
    where numnode(q.query) > 0
  ),
  words as (
    select s.place, string_agg(s.query || case s.place when l.place then ':*' else '' end, ' | ' order by s.query) query
    from spellings s
    cross join (select max(s.place) from spellings s) l (place)
    group by s.place
  )
  select string_agg('(' || w.query || ')', ' & ' order by w.place)::tsquery
  from words w;
$$;

comment on function mdm.folded_query(text) is
  'Returns a query for the vectors of mdm.folded_vector. Every word of the text must occur, and the last may be '
  'unfinished. The text has no operators, and never causes an error. Only its first 1,000 characters count. Returns '
  'NULL, which finds nothing, if it has no word. Call it in FROM, or a prepared statement may call it for each row.';
