"""A dashboard in front of a server that asks for passwords."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest
from psycopg import sql

from browser import ADMIN, MONITOR, PASSWORD, PRODUCER, serving
from devkit.devserver import Server
from factories.jobs import Connection, value
from servers.cluster import make_logins, running_server
from servers.shared import SharedDatabase


@pytest.fixture(scope="module")
def guarded() -> Iterator[Server]:
    """A server that asks for passwords, of everybody but its superuser; admins watch, too."""
    with running_server(migrated=True) as server:
        with psycopg.connect(server.dsn(), autocommit=True) as conn:
            make_logins(conn)
            for role in (ADMIN, MONITOR, PRODUCER):
                conn.execute(sql.SQL("alter role {} password {}").format(sql.Identifier(role), PASSWORD))
            # a person, for the pictures
            conn.execute(sql.SQL("create role ops login password {} in role mdm_monitor, mdm_admin").format(PASSWORD))
            hba = Path(value(conn, "show hba_file"))
            hba.write_text("local all postgres trust\nlocal all all scram-sha-256\n")
            conn.execute("select pg_reload_conf()")
        yield server


@pytest.fixture(scope="module")
def guarded_database(guarded: Server) -> Iterator[SharedDatabase]:
    """Only the superuser reuses backends, so every other login has its password checked."""
    with closing(SharedDatabase(guarded.dsn(), {guarded.superuser})) as shared:
        yield shared


@pytest.fixture
def conn(request: pytest.FixtureRequest, guarded_database: SharedDatabase) -> Iterator[Connection]:
    """The installer's connection to it, with nothing but the seed."""
    with guarded_database.used_by(request.node) as dsn, psycopg.connect(dsn, autocommit=True) as connection:
        yield connection


@pytest.fixture
def dashboard(guarded: Server, conn: Connection) -> Iterator[str]:
    """A dashboard that lets people change things; gives its address."""
    with serving(guarded.dsn(), changes=True) as address:
        yield address
