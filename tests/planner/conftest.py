"""Databases for the planner's tests: prepared but empty, and without autovacuum."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import psycopg
import pytest

from planner.loads import prepare
from planner.plans import Connection, Open
from servers.cluster import PgServer, database


@contextmanager
def databases(pg_server: PgServer, template: Any) -> Iterator[Callable[[], Open]]:
    """Yield a function that makes a database and returns a function that connects to it. All end with the block."""
    with ExitStack() as stack:

        def make() -> Open:
            dsn = stack.enter_context(database(pg_server, template.template_dbname))

            def open_one(**options: Any) -> Connection:
                return stack.enter_context(psycopg.connect(dsn, autocommit=True, **options))

            prepare(open_one())
            return open_one

        yield make


@pytest.fixture
def make_database(pg_server: PgServer, template: Any) -> Iterator[Callable[[], Open]]:
    """Make databases for one test."""
    with databases(pg_server, template) as make:
        yield make


@pytest.fixture(scope="module")
def make_module_database(pg_server: PgServer, template: Any) -> Iterator[Callable[[], Open]]:
    """Make databases for a module's fixtures. Their sessions count against max_connections until the module ends."""
    with databases(pg_server, template) as make:
        yield make
