"""The logins that run the manual's examples. None is a superuser, so an example fails if it lacks a grant."""

from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
from psycopg import sql

from devkit.devserver import Server
from jobrunner import schema
from servers.cluster import PgServer, cluster_files, database, missing, running_server, vacuum_catalogs

INSTALLER = "installer"
# The grants in the manual use these names, which the installation guide introduces.
NAMES = {("mdm_producer",): "shop", ("mdm_worker",): "runner", ("mdm_admin",): "ops"}
# Stands for the privileges that a reader's logins have on the application's own tables.
APPLICATION = "application"


@contextmanager
def installed_server() -> Iterator[PgServer]:
    """Start a server on which a database owner with CREATEROLE has installed the databases `engine` and `kinds`."""
    with running_server(cluster_files("manual", _install)) as running:
        yield PgServer(running, str(running.socket_dir), running.port, running.superuser)


def _install(server: Server) -> None:
    with psycopg.connect(server.dsn("postgres"), autocommit=True) as conn:
        conn.execute(f"create role {INSTALLER} login createrole createdb")
        for name in ("engine", "kinds"):
            conn.execute(f"create database {name} owner {INSTALLER}")
            schema.migrate(as_login(server.dsn(name), INSTALLER), engine_only=name == "engine")
            vacuum_catalogs(server.dsn(name))


def as_login(uri: str, login: str) -> str:
    """Return the URI with another user."""
    return f"postgresql://{login}@{uri.partition('@')[2]}"


class Logins:
    """Creates the logins of one page when it first needs them."""

    def __init__(self, conn: psycopg.Connection, uri: str) -> None:
        self._conn = conn
        self._names = {(INSTALLER,): INSTALLER}
        self.uri = uri
        conn.execute(f"alter database {conn.info.dbname} owner to {INSTALLER}")
        conn.execute(f"create role {APPLICATION} role {INSTALLER}")
        conn.execute(f"grant create on schema public to {APPLICATION}")
        self._share_tables(INSTALLER)

    def name(self, roles: tuple[str, ...]) -> str:
        """Return a login that has exactly these roles."""
        if roles not in self._names:
            name = NAMES.get(roles) or "_".join(("has", *roles))
            self._conn.execute(f"create role {name} login in role {APPLICATION}, {', '.join(roles)}")
            self._share_tables(name)
            self._names[roles] = name
        return self._names[roles]

    def create_grantees(self, statements: str) -> None:
        """Create the logins that an example grants privileges to."""
        for roles, name in NAMES.items():
            if f" to {name};" in statements:
                self.name(roles)

    def _share_tables(self, owner: str) -> None:
        self._conn.execute(
            f"alter default privileges for role {owner} in schema public grant all on tables to {APPLICATION}"
        )


class ReaderLogins:
    """The logins of somebody who has only the manual: the installer, and those that a page has created."""

    def __init__(self, uri: str) -> None:
        self.uri = uri

    def name(self, roles: tuple[str, ...]) -> str:
        """Return the login that the manual uses for these roles, whether or not it exists."""
        return (NAMES | {(INSTALLER,): INSTALLER, ("mdm_monitor",): "ops"})[roles]

    def create_grantees(self, statements: str) -> None:
        """Leave that to the pages."""


def reader_logins(server: Server) -> ReaderLogins:
    """Create an empty database, whose owner is the only login."""
    if not (server.bin / "psql").exists():
        missing("psql", f"{server.bin} has none")
    with psycopg.connect(server.dsn(), autocommit=True) as superuser:
        superuser.execute(f"create role {INSTALLER} login createrole")
        superuser.execute(f"create database reader owner {INSTALLER}")
    return ReaderLogins(PgServer(server, str(server.socket_dir), server.port, INSTALLER).dsn("reader"))


@contextmanager
def page_database(server: PgServer, *, built_in_kinds: bool) -> Iterator[Logins]:
    """Make a database for one page. Roles belong to the server, so those created meanwhile are dropped at the end."""
    roles = "select rolname from pg_roles"
    with psycopg.connect(server.dsn("postgres"), autocommit=True) as admin:
        before = set(admin.execute(roles))
        try:
            with (
                database(server, "kinds" if built_in_kinds else "engine") as uri,
                psycopg.connect(uri, autocommit=True) as conn,
            ):
                yield Logins(conn, uri)
        finally:
            for (role,) in set(admin.execute(roles)) - before:
                admin.execute(sql.SQL("drop role {}").format(sql.Identifier(role)))
