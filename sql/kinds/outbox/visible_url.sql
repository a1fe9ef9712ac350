-- The path or query of a webhook URL often holds a credential. Views call this with their reader's privileges.
create or replace function mdm.visible_url(p_url text)
returns text
language sql
stable
parallel safe
set search_path = pg_catalog, pg_temp
as $$
  select case
    when has_function_privilege(coalesce(nullif(current_setting('role'), 'none'), session_user)::name,
        'mdm.replay_deliveries(uuid, bigint, int, text, uuid)', 'execute')
      then p_url
    else coalesce(u.parts[1] || u.parts[2] || case when u.parts[3] not in ('', '/') then '/...' else '' end, '...')
  end
  from regexp_match(p_url, '^([A-Za-z]+://)(?:[^/?#]*@)?([^/?#]*)(.*)$') u (parts);
$$;

comment on function mdm.visible_url(text) is
  'Returns a webhook URL as the login may see it: whole for an administrator, otherwise only its scheme and host.';
