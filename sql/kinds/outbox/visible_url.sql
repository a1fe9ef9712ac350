-- The path or query of a webhook URL often holds a credential. Views call this with their reader's privileges.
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
    when has_function_privilege(coalesce(nullif(current_setting('role'), 'none'), session_user)::name,
        'mdm.replay_deliveries(uuid, bigint, int, text, uuid)', 'execute')
      then concat(u.parts[1], case when u.parts[2] is not null then '...@' end, u.parts[3], u.parts[4])
    else u.parts[1] || u.parts[3] || case when u.parts[4] not in ('', '/') then '/...' else '' end
  end
  from regexp_match(p_url, '^[^!-~]*([A-Za-z]+://)([^/?#]*@)?([^/?#]*)(.*)$') u (parts);
$$;

comment on function mdm.visible_url(text) is
  'Returns a webhook URL as the login may see it: never with its user and password, and with its path and query only '
  'for an administrator.';
