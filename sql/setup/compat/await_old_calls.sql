-- A call that began before the upgrade still runs the old code, and needs the old private functions. Before they are
-- dropped, wait for the transactions that are open now. One that outlasts the limit is unlikely to be in the same call.
do $$
declare
  c_deadline constant timestamptz := clock_timestamp() + interval '10 seconds';
  c_open constant text[] := array(
    select l.virtualxid
    from pg_catalog.pg_locks l
    join pg_catalog.pg_stat_activity a on a.pid = l.pid
    where l.locktype = 'virtualxid'
      and l.pid <> pg_backend_pid()
      and a.datname = current_database()
      and current_setting('mdm.upgrading')::boolean);
begin
  while clock_timestamp() < c_deadline
    and exists (select from pg_catalog.pg_locks l where l.virtualxid = any (c_open))
  loop
    perform pg_sleep(0.05);
  end loop;
end
$$;
