"""A producer's transaction through each supported driver and ORM."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from typing import Any

import asyncpg
import django.db
import pg8000.dbapi
import pg8000.native
import psycopg
import psycopg2
import sqlalchemy
from psycopg.conninfo import conninfo_to_dict
from psycopg.rows import dict_row
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from sqlalchemy.pool import NullPool

from orms import configure_django, url_of


def parts(dsn: str) -> dict[str, Any]:
    return {**conninfo_to_dict(dsn), "user": "test_mdm_producer"}


def socket(dsn: str) -> str:
    return f"{parts(dsn)['host']}/.s.PGSQL.{parts(dsn)['port']}"


def url(dsn: str, driver: str = "psycopg") -> sqlalchemy.engine.URL:
    return url_of(dsn, driver).set(username=parts(dsn)["user"])


# Each opens a connection or session; its transaction is committed at the end of the with block, unless that raises.


@contextmanager
def by_psycopg(dsn: str) -> Iterator[Any]:
    with psycopg.connect(**parts(dsn), row_factory=dict_row, cursor_factory=psycopg.RawCursor) as connection:
        yield connection


@contextmanager
def by_psycopg2(dsn):
    with closing(psycopg2.connect(**parts(dsn))) as connection, connection:
        yield connection


@contextmanager
def by_pg8000(dsn: str) -> Iterator[Any]:
    connection = pg8000.native.Connection(parts(dsn)["user"], database=parts(dsn)["dbname"], unix_sock=socket(dsn))
    connection.run("begin")
    try:
        yield connection
        connection.run("commit")
    finally:
        connection.close()


@contextmanager
def by_pg8000_dbapi(dsn: str) -> Iterator[Any]:
    connection = pg8000.dbapi.Connection(parts(dsn)["user"], database=parts(dsn)["dbname"], unix_sock=socket(dsn))
    try:
        yield connection
        connection.commit()
    finally:
        connection.close()


@contextmanager
def by_sqlalchemy_session(dsn: str) -> Iterator[Any]:
    engine = sqlalchemy.create_engine(url(dsn), poolclass=NullPool)
    with Session(engine) as session, session.begin():
        yield session


@contextmanager
def by_sqlalchemy_scoped_session(dsn: str) -> Iterator[Any]:
    engine = sqlalchemy.create_engine(url(dsn), poolclass=NullPool)
    session = scoped_session(sessionmaker(engine))
    with session.begin():
        yield session
    session.remove()


@contextmanager
def by_sqlalchemy_connection(dsn: str) -> Iterator[Any]:
    with sqlalchemy.create_engine(url(dsn), poolclass=NullPool).begin() as connection:
        yield connection


@contextmanager
def by_django(dsn: str) -> Iterator[Any]:
    configure_django()
    where = {key.upper(): parts(dsn)[key] for key in ("host", "port", "user")}
    engine = {"ENGINE": "django.db.backends.postgresql", "NAME": parts(dsn)["dbname"]}
    connection = django.db.ConnectionHandler({"default": {**where, **engine}})["default"]
    try:
        connection.set_autocommit(False)
        yield connection
        connection.commit()
    finally:
        connection.close()


@asynccontextmanager
async def by_async_psycopg(dsn: str) -> AsyncIterator[Any]:
    async with await psycopg.AsyncConnection.connect(**parts(dsn), row_factory=dict_row) as connection:
        yield connection


@asynccontextmanager
async def by_asyncpg(dsn: str) -> AsyncIterator[Any]:
    where = parts(dsn)
    names = {"host": where["host"], "port": int(where["port"]), "user": where["user"], "database": where["dbname"]}
    pool = asyncpg.create_pool(**names, min_size=1, max_size=1)
    async with pool, pool.acquire() as connection, connection.transaction():
        yield connection


@asynccontextmanager
async def by_async_session(dsn: str) -> AsyncIterator[Any]:
    engine = create_async_engine(url(dsn, "asyncpg"), poolclass=NullPool)
    async with AsyncSession(engine) as session, session.begin():
        yield session


@asynccontextmanager
async def by_async_connection(dsn: str) -> AsyncIterator[Any]:
    async with create_async_engine(url(dsn), poolclass=NullPool).begin() as connection:
        yield connection


SYNC = [
    by_psycopg, by_psycopg2, by_pg8000, by_pg8000_dbapi, by_sqlalchemy_session, by_sqlalchemy_scoped_session,
    by_sqlalchemy_connection, by_django,
]  # fmt: skip
ASYNC = [by_async_psycopg, by_asyncpg, by_async_session, by_async_connection]
