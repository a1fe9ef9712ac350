-- Validating input in the built-in kinds.

-- The one place where the kinds raise: a SQLSTATE of the engine's, and a hint that names the remedy.
create or replace function mdm._refuse(p_sqlstate text, p_message text, p_detail text, p_hint text)
returns void
language plpgsql
parallel safe
as $$
begin
  -- "detail = null" would be an error of its own
  if p_detail is null then
    raise exception using errcode = p_sqlstate, message = p_message, hint = p_hint;
  end if;
  raise exception using errcode = p_sqlstate, message = p_message, detail = p_detail, hint = p_hint;
end
$$;

comment on function mdm._refuse(text, text, text, text) is 'Raises p_sqlstate (MJnnn) with message, detail (NULL = none) and hint. Private.';

-- A uuid out of a payload, where anything may stand.
create or replace function mdm._uuid_of(p_text text)
returns uuid
language sql
immutable
parallel safe
as $$
  select case when p_text ~* '^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$' then p_text::uuid end;
$$;

comment on function mdm._uuid_of(text) is
  'Parses a UUID, or returns NULL. Private.';
