"""The tour of tests/support/tour.py, in the databases that users have. A new database is one line of a table."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from copies import copy_database, empty_tables, role_logins
from installed import hand_to_plain_owner
from jobrunner import schema
from servers.cluster import PgServer, database
from tour import Logins, take_tour


class Site:
    """Makes the databases of one test from an original, in which the tour has been taken."""

    def __init__(self, pg_server: PgServer, original: str, has_roles: bool, stack: ExitStack) -> None:
        self._pg_server = pg_server
        self._original = original
        self._has_roles = has_roles
        self._stack = stack

    def _database(self, template: str | None = None) -> str:
        return self._stack.enter_context(database(self._pg_server, template))

    def _logins(self, dsn: str) -> Logins | str:
        return role_logins(dsn) if self._has_roles else hand_to_plain_owner(dsn)

    def _clone(self) -> str:
        return self._database(str(conninfo_to_dict(self._original)["dbname"]))

    def cloned(self) -> Logins | str:
        return self._logins(self._clone())

    def restored(self, options: str) -> Logins | str:
        """A superuser loads the dump, and the original's logins use it."""
        dsn = self._database()
        copy_database(self._pg_server.server, self._original, dsn, options)
        return self._logins(dsn)

    def loaded(self, options: str, *, by_superuser: bool = False) -> str:
        """One login loads the dump and uses it. It has none of our roles."""
        dsn = self._database() if by_superuser else hand_to_plain_owner(self._database(), "Developer")
        copy_database(self._pg_server.server, self._original, dsn, options)
        return dsn

    def emptied(self, *how: str, **which: str) -> Logins | str:
        dsn = self._clone()
        empty_tables(dsn, *how, **which)
        return self._logins(dsn)


DATABASES: dict[str, Callable[[Site], Logins | str]] = {
    "createdb --template": lambda site: site.cloned(),
    "pg_dump": lambda site: site.restored(""),
    "pg_dump -s": lambda site: site.restored("-s"),
    "pg_dump -O -x": lambda site: site.loaded("-O -x"),
    "pg_dump -s -O -x": lambda site: site.loaded("-s -O -x"),
    "pg_dump -s -O -x --no-comments, superuser": lambda site: site.loaded("-s -O -x --no-comments", by_superuser=True),
    "truncate": lambda site: site.emptied("truncate {} cascade", spare="^aa_schema_|yoyo"),
    "truncate restart identity": lambda site: site.emptied(),
    "delete": lambda site: site.emptied("delete"),
}


@pytest.fixture(scope="module", params=["roles", "no roles"])
def original(request: pytest.FixtureRequest, pg_server: PgServer, template: Any) -> Iterator[tuple[str, bool]]:
    has_roles = request.param == "roles"
    with database(pg_server) as dsn:
        installer = dsn if has_roles else hand_to_plain_owner(dsn)
        schema.migrate(installer, engine_only=True, no_roles=not has_roles)
        take_tour(role_logins(dsn) if has_roles else installer)
        with psycopg.connect(dsn, autocommit=True) as conn:
            conn.execute("drop table public.tour_visit")
        yield dsn, has_roles


@pytest.fixture
def site(pg_server: PgServer, original: tuple[str, bool]) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(pg_server, *original, stack)


@pytest.mark.parametrize("name", DATABASES)
def test_tour(site: Site, name: str) -> None:
    take_tour(DATABASES[name](site))
