-- Installs or upgrades everything with psql alone: psql -v ON_ERROR_STOP=1 -f sql/install.sql. The engine alone: engine.sql
\set ON_ERROR_STOP on
set client_min_messages = warning;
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
\if :{?engine_alone}
  -- kinds of an older version would call an engine that is none of theirs
  do $$
  begin
    if to_regclass('mdm.v_reindex_progress') is not null then
      raise exception 'this database has the kinds too' using hint = 'Run install.sql, which upgrades both.';
    end if;
  end
  $$;
\endif
\ir setup/session.sql
begin;
\ir setup/preflight.sql
\if :{?engine_alone} \else
  \ir kinds/setup/preflight.sql
\endif
commit;
\ir setup/migrations.sql
\if :{?engine_alone} \else
  \ir kinds/setup/migrations.sql
\endif
-- functions are replaced all at once, or not at all
begin;
set local lock_timeout = '10s';
\ir setup/repeatable.sql
\if :{?engine_alone} \else
  \ir kinds/setup/repeatable.sql
\endif
commit;
do $$ begin perform pg_advisory_unlock(x'6d646d6a6f6273'::bigint); end $$;
