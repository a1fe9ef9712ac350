-- Removes differences that nobody can see. Most texts are ASCII, and take the quick first branch.
create or replace function mdm._clean_text(p_text text)
returns text
language sql
stable
parallel safe
as $$
  select case
    when octet_length(p_text) = char_length(p_text) or getdatabaseencoding() <> 'UTF8' then btrim(p_text, E' \t\n\r\f\013')
    else normalize(regexp_replace(p_text,
      replace('^_+|_+$', '_', E'[ \\t-\\r\\u0085\\u00a0\\u1680\\u2000-\\u200b\\u2028\\u2029\\u202f\\u205f\\u2060\\u3000\\ufeff]'), '', 'g'))
  end;
$$;

comment on function mdm._clean_text(text) is
  'Trims white space and byte order marks, and normalises to Unicode NFC. Private.';
