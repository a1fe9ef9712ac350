"""Reuses the server processes of the shared database.

A new backend spends 60 ms compiling and planning the functions that a warm one runs in 5. So closing a connection
resets its session, like DISCARD ALL but keeping the plans, and the next connection with the same parameters gets it.
This holds for every psycopg connection of the test process, a runner's too.

A reused session differs from a new one in its pid, in its plans, and in that a custom setting that it has ever had is
empty instead of null. Tests that depend on this, or on a backend's exit, have the marker `new_sessions`.
"""

import os
import threading
from contextlib import contextmanager, suppress
from weakref import WeakKeyDictionary

import psycopg
import pytest
from psycopg import pq
from psycopg.conninfo import conninfo_to_dict

IDLE_NAME = "idle test backend"
MOST_IDLE = 24
RESET = f"""
    close all;
    reset session authorization;
    reset role;
    reset all;
    deallocate all;
    unlisten *;
    discard temp;
    discard sequences;
    select pg_advisory_unlock_all(), pg_stat_force_next_flush();
    set application_name = '{IDLE_NAME}'
""".encode()
# Returns no row if a new session would start with other settings, or might be refused.
RESUME = b"""
    reset application_name;
    select from pg_roles r, pg_database d
    where r.rolname = session_user and r.rolcanlogin and r.rolconnlimit = -1
      and d.datname = current_database() and d.datallowconn and d.datconnlimit = -1
      and not exists (select from pg_db_role_setting)
"""
HAS_STORED_SETTINGS = b"select from pg_settings where source in ('global', 'database', 'user', 'database user')"
PYTHON_OPTIONS = {"context", "row_factory", "cursor_factory"}


class Backends:
    """The idle backends of one database. Only `logins` get them, because tests drop and change other roles."""

    def __init__(self, dsn, logins):
        where = conninfo_to_dict(dsn)
        self._where = {name: where[name] for name in ("host", "port", "dbname")}
        self._logins = logins
        self._pid = os.getpid()
        self._lock = threading.Lock()
        self._idle = []  # (key, PGconn), the most recent last
        self._keys = WeakKeyDictionary()  # of the open connections

    @contextmanager
    def reused(self):
        """Let psycopg use the idle backends during a with block."""
        connect, close = psycopg.Connection.connect.__func__, psycopg.Connection.close

        def connect_or_resume(cls, conninfo="", *, autocommit=False, prepare_threshold=5, **options):
            key = self._key(conninfo, options)
            if pgconn := self._resume(key):
                conn = cls(pgconn)
                conn.autocommit = autocommit
                conn.prepare_threshold = prepare_threshold
            else:
                conn = connect(cls, conninfo, autocommit=autocommit, prepare_threshold=prepare_threshold, **options)
                if key and conn.pgconn.exec_(HAS_STORED_SETTINGS).ntuples:
                    key = None
            if key:
                self._keys[conn] = key
            return conn

        def keep_or_close(conn):
            self._keep(conn)
            close(conn)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(psycopg.Connection, "connect", classmethod(connect_or_resume))
            patch.setattr(psycopg.Connection, "close", keep_or_close)
            patch.setattr(psycopg, "connect", psycopg.Connection.connect)
            yield

    def pids(self):
        with self._lock:
            return [pgconn.backend_pid for _, pgconn in self._idle]

    def close(self, keep=0):
        """Close the idle backends, except for the most recent ones."""
        with self._lock:
            while len(self._idle) > keep:
                self._idle.pop(0)[1].finish()

    def _key(self, conninfo, options):
        """Return all that determines a new session, or None if this connection needs a new one."""
        if os.getpid() != self._pid or PYTHON_OPTIONS & options.keys():
            return None
        given = {name: str(value) for name, value in conninfo_to_dict(conninfo, **options).items()}
        if not self._where.items() <= given.items() or given.get("user") not in self._logins:
            return None
        return given | {name: os.environ[name] for name in os.environ if name.startswith("PG")}

    def _resume(self, key):
        while key and (pgconn := self._take(key)):
            with suppress(psycopg.OperationalError):  # a test has ended it
                if pgconn.exec_(RESUME).ntuples == 1:
                    return pgconn
            pgconn.finish()
        return None

    def _take(self, key):
        with self._lock:
            found = [index for index, (its_key, _) in enumerate(self._idle) if its_key == key]
            return self._idle.pop(found[-1])[1] if found else None

    def _keep(self, conn):
        """Take the backend from a connection, unless it is lost, in a transaction or in use by another thread."""
        key = self._keys.pop(conn, None)
        if key is None or os.getpid() != self._pid or not conn.lock.acquire(blocking=False):
            return
        try:
            pgconn = conn.pgconn
            if conn._num_transactions or not _reset(pgconn):  # an open `transaction()` block refers to pgconn
                return
            conn.pgconn = pq.PGconn.connect_start(b"host=/dev/null")  # fails at once, so `conn` is closed
            conn._closed = True  # but not broken
        finally:
            conn.lock.release()
        with self._lock:
            self._idle.append((key, pgconn))
        self.close(keep=MOST_IDLE)


def _reset(pgconn):
    """Reset an idle session. Return whether that worked."""
    if pgconn.transaction_status != pq.TransactionStatus.IDLE or pgconn.pipeline_status:
        return False
    pgconn.notice_handler = pgconn.notify_handler = None
    try:
        if pgconn.exec_(RESET).status != pq.ExecStatus.COMMAND_OK:
            return False
    except psycopg.OperationalError:
        return False
    while pgconn.notifies():
        pass
    return True
