"""A database that tests use one after another. Deleting its rows is much cheaper than copying a template."""

from contextlib import contextmanager, nullcontext

import psycopg

from jobrunner.schema.files import text_of
from servers.backends import Backends
from servers.cluster import end_sessions

BLOATED_BYTES = 256 * 1024
TABLES = """
    select c.oid::regclass::text
    from pg_class c
    where c.relnamespace = 'mdm'::regnamespace and c.relkind = 'r'
      and c.relname not like '%yoyo%' and c.relname not like 'aa_schema_%' and c.relname <> 'aa_job_lock'
"""
# A function, so that its plans are cached. It returns the bloated tables. Dropping the schema `public` as a whole
# would discard the plans of every backend.
CLEAN = """
    create function pg_temp.clean() returns setof regclass language plpgsql set lock_timeout = '10s' as $$
    declare
      v_drop text;
    begin
      for v_drop in
        select format('drop %s if exists %s cascade', o.type, o.identity)
        from pg_depend d, pg_identify_object(d.classid, d.objid, 0) o
        where d.refclassid = 'pg_namespace'::regclass and d.refobjid = 'public'::regnamespace
      loop
        execute v_drop;
      end loop;
      {deletes}
      {seed}
      perform setval('mdm.aa_job_sweep_cancels', 0) where pg_sequence_last_value('mdm.aa_job_sweep_cancels') > 0;
      return query select t from unnest('{{{tables}}}'::regclass[]) t where pg_relation_size(t) > {bytes};
    end $$
"""


def kinds_seed():
    """Return the statements that register the built-in kinds. The plugin `noroles` replaces this function."""
    return text_of("kinds/setup/seed.sql")


class SharedDatabase:
    """A migrated database, with idle backends for `logins`."""

    def __init__(self, dsn, logins):
        self.dsn = dsn
        self._backends = Backends(dsn, logins)
        self._open()

    @contextmanager
    def used_by(self, test):
        """Leave no rows but the seed, nothing in `public` and no session state of earlier tests, and yield the DSN."""
        needs_new = test.config.getoption("--new-sessions") or test.get_closest_marker("new_sessions")
        if needs_new:
            self._backends.close()
        try:
            self._clean()
        except psycopg.OperationalError:
            if not self.admin.broken:
                raise
            self._open()  # the last test restarted the server
            self._clean()
        with nullcontext() if needs_new else self._backends.reused():
            yield self.dsn

    def close(self):
        self._backends.close()
        self.admin.close()

    def _open(self):
        self.admin = psycopg.connect(self.dsn, autocommit=True)
        # Foreign keys then ask for no order. It is set only once, because each change discards the session's plans.
        self.admin.execute("set session_replication_role = replica")
        tables = [name for (name,) in self.admin.execute(TABLES)]
        deletes = "".join(f"if exists (select from {name}) then delete from {name}; end if;" for name in tables)
        seed = text_of("setup/seed.sql") + kinds_seed()
        self.admin.execute(CLEAN.format(deletes=deletes, seed=seed, tables=",".join(tables), bytes=BLOATED_BYTES))

    def _clean(self):
        end_sessions(self.admin, keep=self._backends.pids())
        # Otherwise plans and sampled counts would depend on the tests that ran before.
        for (bloated,) in self.admin.execute("select pg_temp.clean()").fetchall():
            self.admin.execute(f"vacuum full {bloated}")
            # VACUUM FULL leaves the count of dead rows, which the health checks read.
            self.admin.execute("select pg_stat_force_next_flush()")
            self.admin.execute("select pg_stat_reset_single_table_counters(%s::regclass)", (bloated,))
