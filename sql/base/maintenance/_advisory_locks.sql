-- The other holders of one of our advisory locks. Any login can take such a lock and keep it, so only logins that may
-- call p_function, which takes the lock, are counted.

-- Returns the mode and the transaction of each other session that holds the advisory lock (p_class, p_key) and may call
-- p_function.
create or replace function mdm._held_locks(p_function regproc, p_class int, p_key int)
returns table (mode text, virtual_xid text)
language sql
as $$
  select l.mode, l.virtualtransaction
  from pg_catalog.pg_locks l
  join pg_catalog.pg_stat_activity a on a.pid = l.pid
  where l.locktype = 'advisory'
    and l.granted
    and l.database = (select d.oid from pg_catalog.pg_database d where d.datname = current_database())
    and l.classid::bigint = p_class
    and l.objid::bigint = p_key::bigint & 4294967295
    and l.objsubid = 2
    and l.pid <> pg_backend_pid()
    and has_function_privilege(a.usesysid, p_function, 'execute');
$$;
