"""Passes the errors of SQLAlchemy's connections to `execution/free_retries/orm_errors.py`, for a free retry."""

from typing import Any

lazy from sqlalchemy.engine import Dialect

from jobrunner.execution.free_retries.orm_errors import (
    ask_and_mark,
    expire_after_error,
    is_worth_asking,
    mark_if_evident,
)
from jobrunner.integrations.sqlalchemy.listeners import listen_to_class, listen_to_instance
from jobrunner.integrations.sqlalchemy.version import require_supported


def watch_engines() -> None:
    """Make every engine treat an error from a standby or a dropped role like a lost connection, and renew its pool."""
    require_supported()
    listen_to_class(Dialect, "handle_error", _on_error)


def _on_error(context: Any) -> None:
    error = context.original_exception
    connection = context.connection
    if connection is None or connection.closed or connection.invalidated:  # as in an engine's first queries
        mark_if_evident(error, None)
        return
    driver_connection = getattr(connection.connection, "driver_connection", None)
    expire_after_error(driver_connection)
    if mark_if_evident(error, driver_connection):
        context.is_disconnect = True
    elif is_worth_asking(error):
        _ask_at_rollback(error, connection)


def _ask_at_rollback(error: BaseException, connection: Any) -> None:
    def ask(_: object) -> None:
        if connection.invalidated:
            return
        must_replace = ask_and_mark(error, connection.connection)
        if must_replace:  # SQLAlchemy does the same after `is_disconnect`, but has no public call for the first step
            connection.engine.pool._invalidate(connection.connection, error)
            connection.invalidate(error)

    listen_to_instance(connection, "rollback", ask, once=True)
