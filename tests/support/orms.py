"""Transactions of an application by its ORM: each gives the session, and a function that runs SQL in it."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import django
import psycopg
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import create_engine, text
from sqlalchemy.engine import URL, Engine
from sqlalchemy.orm import Session
from sqlalchemy.pool import NullPool

Opened = tuple[Any, Callable[[str], Any]]


def url_of(dsn: str, driver: str = "psycopg") -> URL:
    where = conninfo_to_dict(dsn)
    query = {"host": where["host"], "port": str(where["port"])}
    return URL.create(f"postgresql+{driver}", where["user"], database=where["dbname"], query=query)


def engine_of(dsn: str, **options: Any) -> Engine:
    """An engine that keeps no connection."""
    return create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(dsn), poolclass=NullPool, **options)


@contextmanager
def sqlalchemy_session(dsn: str) -> Iterator[Opened]:
    with Session(engine_of(dsn)) as session, session.begin():
        yield session, lambda statement: session.execute(text(statement))


@contextmanager
def sqlalchemy_connection(dsn: str) -> Iterator[Opened]:
    with engine_of(dsn).begin() as connection:
        yield connection, connection.exec_driver_sql


@contextmanager
def django_connection(dsn: str) -> Iterator[Opened]:
    connection = configured_django(dsn)
    from django.db import transaction

    try:
        with transaction.atomic():
            yield connection, lambda statement: connection.cursor().execute(statement)
    finally:
        connection.close()  # Django keeps one for each thread


def configure_django() -> None:
    """Set Django up once per process. It needs the engine now: the first use of `connection` fixes its class."""
    from django.conf import settings

    if not settings.configured:
        settings.configure(USE_TZ=True, DATABASES={"default": {"ENGINE": "django.db.backends.postgresql"}})
        django.setup()


def configured_django(dsn: str) -> Any:
    """Django's connection of this thread, to this database."""
    from django.db import connection, connections

    configure_django()
    parts = conninfo_to_dict(dsn)
    names = {"NAME": "dbname", "HOST": "host", "PORT": "port", "USER": "user"}
    where = {key: parts[name] for key, name in names.items()}
    connections.settings["default"].update(where)
    return connection


@contextmanager
def psycopg_connection(dsn: str) -> Iterator[Opened]:
    with psycopg.connect(dsn) as connection:
        yield connection, connection.execute


@contextmanager
def psycopg_transaction(dsn: str) -> Iterator[Opened]:
    with psycopg.connect(dsn, autocommit=True) as connection, connection.transaction():
        yield connection, connection.execute


ORMS = (sqlalchemy_session, sqlalchemy_connection, django_connection, psycopg_connection, psycopg_transaction)
