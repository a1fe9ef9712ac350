"""Gives a free retry to a handler whose own connection led to a standby, as can happen after a failover.

The server's error is the same as in a transaction that the handler made read-only, so the ORM's hook that sees it asks
the connection. A pooler may report the state of another server, so if the connection denies it, the hook asks the
server too, as soon as the transaction has been rolled back. `deploy/django_setup.py` has Django's hook.
"""

from __future__ import annotations

import sys
from contextlib import closing, suppress
from importlib import import_module
from typing import Any, Final

from jobrunner.client.queries import IS_STANDBY
from jobrunner.client.server_error import server_error
from jobrunner.errors import PermanentError
from jobrunner.execution.free_retries import release_for
from jobrunner.execution.orm_statements import expire_after_error
from jobrunner.execution.outcome import Outcome
from jobrunner.middleware import FROM_STANDBY, INSTRUCTIONS, is_from_standby
from jobrunner.util.free_retry_count import FreeRetry

READ_ONLY: Final = "25006"  # not imported from `db`, which needs psycopg
# A standby refuses SERIALIZABLE as "not supported": when a transaction asks for it, or when that is the default.
NOT_SERIALIZABLE: Final = (("0A000", "call_enum_check_hook"), ("0A000", "GetSerializableTransactionSnapshot"))
PARAMETER: Final = "in_hot_standby"  # the server reports it without being asked
REMEDY: Final = "if this connection leads to a standby, add target_session_attrs=read-write to its connection string"


def release_after_standby(error: BaseException | None, last_error: str | None) -> Outcome | None:
    """Return a release if the handler has only passed on a standby's error. `last_error` is that of its job."""
    if isinstance(error, (PermanentError, *INSTRUCTIONS)) or not is_from_standby(error):
        return None
    return release_for(FreeRetry.STANDBY, "the application's connection led to a read-only standby", last_error)


def may_be_from_standby(error: BaseException) -> bool:
    """Return whether this error, or one that caused it, is what a standby answers to a handler that wants to write."""
    try:
        return server_error(error).sqlstate == READ_ONLY or _refuses_serializable(error)
    except Exception:  # a handler's own exception may have attributes that cannot be read
        return False


def mark_if_standby(error: BaseException, connection: Any) -> bool:
    """Mark the error if it or the driver's connection shows that a standby has sent it, and return whether so."""
    if may_be_from_standby(error) and (_refuses_serializable(error) or _parameter(connection) == "on"):
        vars(error)[FROM_STANDBY] = True
    return FROM_STANDBY in vars(error)


def mark_after_asking(error: BaseException, connection: Any) -> bool:
    """Roll back a DB-API connection, and mark the error if the server is a standby. Returns whether it is."""
    with suppress(Exception):  # the handler's own error is the one to report
        connection.rollback()
        try:
            with closing(connection.cursor()) as cursor:
                cursor.execute(IS_STANDBY)
                if cursor.fetchall():
                    vars(error)[FROM_STANDBY] = True
        finally:
            connection.rollback()
    return FROM_STANDBY in vars(error)


def watch_sqlalchemy() -> None:
    """Make every engine treat a standby's refusal like a lost connection, and so renew its pool."""
    if "sqlalchemy.engine" not in sys.modules:
        return
    event = import_module("sqlalchemy.event")
    engines = import_module("sqlalchemy.engine").Engine
    if not event.contains(engines, "handle_error", _on_sqlalchemy_error):
        event.listen(engines, "handle_error", _on_sqlalchemy_error)


def _on_sqlalchemy_error(context: Any) -> None:
    error = context.original_exception
    connection = context.connection
    if connection is None or connection.closed or connection.invalidated:  # as in an engine's first queries
        if may_be_from_standby(error):
            mark_if_standby(error, None)
        return
    driver_connection = getattr(connection.connection, "driver_connection", None)
    expire_after_error(driver_connection)
    if not may_be_from_standby(error):
        return
    if mark_if_standby(error, driver_connection):
        context.is_disconnect = True
    else:
        _ask_at_rollback(error, connection)


def _ask_at_rollback(error: BaseException, connection: Any) -> None:
    """Only a pooler hides a standby, and renewing the connections to a pooler would not help."""

    def ask(_: object) -> None:
        if not connection.invalidated:
            mark_after_asking(error, connection.connection)

    import_module("sqlalchemy.event").listen(connection, "rollback", ask, once=True)


def _refuses_serializable(error: BaseException) -> bool:
    cause = server_error(error)
    return (cause.sqlstate, cause.routine) in NOT_SERIALIZABLE


def _parameter(connection: Any) -> object:
    if hasattr(connection, "get_settings"):  # asyncpg
        return getattr(connection.get_settings(), PARAMETER, None)
    if hasattr(connection, "parameter_statuses"):  # pg8000
        return dict(connection.parameter_statuses).get(PARAMETER)
    if hasattr(connection, "info"):  # psycopg and psycopg2
        return connection.info.parameter_status(PARAMETER)
    return None
