"""Runs a statement in the transaction of a SQLAlchemy session or connection."""

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import lru_cache
from inspect import isawaitable
from typing import Any, Final

lazy import sqlalchemy

from jobrunner.client.transaction import needs_postgresql
from jobrunner.integrations.sqlalchemy.uncommitted import expect_commit
from jobrunner.integrations.sqlalchemy.version import require_supported
from jobrunner.util.call_site import call_site

OTHER_DATABASES: Final = frozendict(sqlite3="SQLite", MySQLdb="MySQL", pymysql="MySQL")  # by driver


def unwrap(raw_connection: Any) -> Any:
    """Return the driver's connection behind that of `engine.raw_connection()`."""
    require_supported()
    if hasattr(raw_connection.dbapi_connection, "run_async"):
        raise TypeError("the raw connection of an async engine bypasses its transaction: pass the AsyncConnection")
    return raw_connection.dbapi_connection


def query(
    transaction: Any, sql: str, named: Mapping[str, object], read: Callable[[list[Any]], Any], *, writes: str
) -> Any:
    """Run a statement, as `client.transaction.query` does."""
    require_supported()
    site = call_site() if writes else None

    @contextmanager
    def explained() -> Iterator[None]:
        try:
            yield
        except sqlalchemy.exc.UnboundExecutionError as error:
            remedy = 'pass session.connection(bind_arguments={"mapper": YourModel})'
            raise type(error)(f"the session has no default engine: {remedy}") from error
        except sqlalchemy.exc.DBAPIError as error:
            driver = type(error.orig).__module__.partition(".")[0]
            if driver in OTHER_DATABASES:
                raise needs_postgresql(OTHER_DATABASES[driver]) from None
            raise

    def read_result(result: Any) -> Any:
        values = result.scalars().all() if named else []
        found = read(values)  # first, because it raises if the database has refused the write
        if site and values and found is not False:
            expect_commit(transaction, result, site, writes)
        return found

    async def later() -> Any:
        with explained():
            return read_result(await answer)

    with explained():
        answer = _execute_text(transaction, _text_clause(sql), named)
    return later() if isawaitable(answer) else read_result(answer)


def _execute_text(transaction: Any, clause: Any, named: Mapping[str, object]) -> Any:
    """SQLModel's AsyncSession warns at each `execute`, and asks for `exec`, which a scoped session does not forward."""
    if "sqlmodel" in sys.modules:
        session = transaction() if hasattr(transaction, "session_factory") else transaction
        if hasattr(session, "sync_session") and hasattr(session.execute, "__deprecated__"):
            return session.exec(clause, params=named)
    return transaction.execute(clause, named)


@lru_cache  # SQLAlchemy would parse the text and compute its cache key for every call
def _text_clause(sql: str) -> Any:
    return sqlalchemy.text(sql)
