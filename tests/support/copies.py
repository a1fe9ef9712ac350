"""Copies and empties databases as users' tools do."""

import subprocess

import psycopg
from psycopg import sql
from psycopg.conninfo import make_conninfo

from devkit.devserver import Server
from installed import program
from tour import Logins

TABLES = "select tablename from pg_tables where schemaname = 'mdm' and tablename !~ %s order by 1"


def dump_text(server: Server, dsn: str, options: str = "") -> bytes:
    """Run pg_dump with options such as "-s -O -x"."""
    return subprocess.check_output([program(server, "pg_dump"), *options.split(), "-d", dsn])


def load(server: Server, dsn: str, text: bytes) -> None:
    """Load a plain dump as Rails does: the first error is fatal."""
    command = [program(server, "psql"), "-X", "-q", "-v", "ON_ERROR_STOP=1", "--single-transaction", "-d", dsn]
    done = subprocess.run(command, input=text, capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode()


def copy_database(server: Server, source_dsn: str, target_dsn: str, options: str = "") -> None:
    """Do `pg_dump OPTIONS SOURCE | psql TARGET`."""
    load(server, target_dsn, dump_text(server, source_dsn, options))


def empty_tables(dsn: str, how: str = "truncate {} restart identity cascade", *, spare: str = "^$") -> None:
    """Empty the tables of schema mdm, except those that match `spare`. `how` is a TRUNCATE statement, or "delete"."""
    with psycopg.connect(dsn) as conn:
        tables = [sql.Identifier("mdm", name) for (name,) in conn.execute(TABLES, [spare])]
        if how == "delete":
            conn.execute("set local session_replication_role = replica")
            for table in tables:
                conn.execute(sql.SQL("delete from {}").format(table))
        else:
            conn.execute(sql.SQL(how).format(sql.SQL(", ").join(tables)))


def role_logins(dsn: str) -> Logins:
    """The installer, and the test logins that have one role each."""
    admin, producer, worker = (make_conninfo(dsn, user=f"test_mdm_{role}") for role in ("admin", "producer", "worker"))
    return Logins(dsn, admin, producer, worker)
