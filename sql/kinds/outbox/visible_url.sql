-- The path or query of a webhook URL often holds a credential.
create or replace function mdm.visible_url(p_url text)
returns text
language sql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select case
    -- The supposed host may be the start of a password with an unescaped /, ? or #.
    when u.parts[4] like '%@%' and (u.parts[2] is not null or u.parts[3] like '%:%') then u.parts[1] || '...'
    when u.parts is null then '...'
    else u.parts[1] || u.parts[3] || case when u.parts[4] not in ('', '/') then '/...' else '' end
  end
  from regexp_match(p_url, '^[^!-~]*([A-Za-z]+://)([^/?#]*@)?([^/?#]*)(.*)$') u (parts);
$$;

comment on function mdm.visible_url(text) is
  'Returns a webhook URL without its user, password, path and query.';
