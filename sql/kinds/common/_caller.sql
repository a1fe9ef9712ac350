-- Who has called a security definer function. Inside one, current_user is the owner.

-- Returns the role that the session has set, or else its login.
create or replace function mdm._caller()
returns name
language sql
stable
parallel safe
as $$
  select coalesce(nullif(current_setting('role'), 'none'), session_user)::name;
$$;
