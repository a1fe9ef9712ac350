-- Validating input in the built-in kinds.

-- Raises an error with p_sqlstate, one of the engine's codes, and with a message and a hint.
-- It is for queries, which cannot use RAISE. It is volatile, so that the planner does not raise the error early.
create or replace function mdm._refuse(p_sqlstate text, p_message text, p_hint text)
returns void
language plpgsql
parallel safe
as $$
begin
  raise exception using errcode = p_sqlstate, message = p_message, hint = p_hint;
end
$$;

-- Raises MJ005 unless p_limit is between 1 and 10,000, or NULL for the caller's default.
-- The engine has the same range. It bounds a call's memory, and the time for which it holds locks.
create or replace function mdm._check_row_limit(p_limit int)
returns void
language plpgsql
as $$
declare
  c_max_limit constant int := 10000;
begin
  if p_limit not between 1 and c_max_limit then
    raise exception using errcode = 'MJ005',
      message = format('p_limit must be between 1 and %s, got %s', c_max_limit, p_limit),
      hint = 'Call the function repeatedly for more rows.';
  end if;
end
$$;

-- Raises MJ005 unless p_options is NULL, or an object with no other keys than these.
create or replace function mdm._check_option_keys(p_options jsonb, p_keys text[])
returns void
language plpgsql
as $$
begin
  if (case when jsonb_typeof(p_options) = 'object' then p_options - p_keys else p_options end) <> '{}' then
    raise exception using errcode = 'MJ005', message = 'p_options has an unknown key, or is not an object',
      hint = format('Pass an object with any of these keys: %s.', array_to_string(p_keys, ', '));
  end if;
end
$$;

-- Parses a UUID, or returns NULL.
-- A payload can hold anything, so a plain cast could raise.
create or replace function mdm._uuid_of(p_text text)
returns uuid
language sql
immutable
parallel safe
as $$
  select case when p_text ~* '^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$' then p_text::uuid end;
$$;

-- Returns the created_at of a row, or NULL unless that is a time with a zone. The contract does not ask for this
-- column, so a platform's table may lack it, or have it with any type.
create or replace function mdm._created_at(p_row jsonb)
returns timestamptz
language sql
stable
parallel safe
as $$
  select substring(p_row ->> 'created_at' from '^[0-9]{4}-..-..T.*[+-][0-9:]+$')::timestamptz;
$$;
