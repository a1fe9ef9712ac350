-- Allows one installer per database, of whatever form. The lock belongs to the session, so a killed installer
-- releases it. The wait is limited (mdm.installer_wait), because any login can take an advisory lock.
do $$
declare
  c_key constant bigint := x'6d646d6a6f6273'::bigint;  -- "mdmjobs"
  c_wait constant text := coalesce(nullif(current_setting('mdm.installer_wait', true), ''), '2min');
begin
  perform set_config('lock_timeout', c_wait, true);
  perform pg_advisory_lock(c_key);
exception
  when lock_not_available then
    raise exception 'another installation is still running after %', c_wait
      using errcode = 'lock_not_available',
        hint = concat('Wait for it, or end its session: ', (
          select string_agg(format('select pg_terminate_backend(%s);', l.pid), ' ' order by l.pid)
          from pg_catalog.pg_locks l
          join pg_catalog.pg_database d on d.oid = l.database
          where l.locktype = 'advisory'
            and l.granted
            and d.datname = current_database()
            and l.classid::bigint = c_key >> 32
            and l.objid::bigint = c_key & 4294967295));
end
$$;
