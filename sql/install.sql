-- Installs or upgrades mdm jobs: psql -f sql/install.sql. For the engine alone, use engine.sql.
\set ON_ERROR_STOP on
set client_min_messages = warning;
set default_transaction_isolation = 'read committed';
-- one installer of a database at a time, `jobrunner migrate` among them; the second waits, but not for ever: anybody can take such a lock
set lock_timeout = '2min';
do $$
begin
  perform pg_advisory_lock(x'6d646d6a6f6273'::bigint);
exception
  when lock_not_available then
    raise exception 'another installation has run for two minutes'
      using errcode = 'lock_not_available',
        hint = 'Wait for it, or end its session: ' || (
          select string_agg(format('select pg_terminate_backend(%s);', l.pid), ' ' order by l.pid)
          from pg_locks l
          where l.locktype = 'advisory'
            and l.granted
            and l.classid = x'6d646d'::int
            and l.objid = x'6a6f6273'::int);
end
$$;
-- How long each step may try to get its locks.
set lock_timeout = '1min';
\ir setup/session.sql

set mdm.no_roles = off;
\if :{?no_roles}
  \if :no_roles
    set mdm.no_roles = on;
  \endif
\endif
-- The built-in kinds need the roles.
select not :{?engine_alone} and current_setting('mdm.no_roles') = 'off' and pg_temp.uses_roles() as with_kinds \gset
\if :with_kinds \else
  do $$
  begin
    if to_regclass('mdm.v_reindex_progress') is not null then
      raise exception 'the built-in kinds are installed' using hint = 'Run install.sql without options, which upgrades them with the engine.';
    end if;
  end
  $$;
\endif

begin;
\ir setup/preflight.sql
\if :with_kinds
  \ir kinds/setup/preflight.sql
\endif
commit;

\ir setup/migrations.sql
\if :with_kinds
  \ir kinds/setup/migrations.sql
\endif

begin;
\ir setup/repeatable.sql
\if :with_kinds
  \ir kinds/setup/repeatable.sql
\endif
commit;

\ir setup/cleanup.sql
\if :with_kinds
  \ir kinds/setup/cleanup.sql
\endif

do $$ begin perform pg_advisory_unlock(x'6d646d6a6f6273'::bigint); end $$;
