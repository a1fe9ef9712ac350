-- The modes in which other sessions hold one of our advisory locks. _advisory_locks.sql says which sessions count.
create or replace function mdm.lock_holders(p_function regproc, p_class int, p_key int)
returns text[]
language sql
as $$
  select coalesce(array_agg(l.mode), '{}')
  from mdm._held_locks(p_function, p_class, p_key) l;
$$;

comment on function mdm.lock_holders(regproc, int, int) is
  'Returns the modes in which other sessions hold the advisory lock (p_class, p_key). Only logins that may call '
  'p_function count.';
