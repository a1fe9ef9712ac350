"""Recognizes that a handler's own connection led to a standby, as can happen after a failover.

The server's error is the same as in a transaction that the handler made read-only, so the ORM's hook that sees it asks
the connection. A pooler may report the state of another server, so if the connection denies it, the hook asks the
server too, as soon as the transaction has been rolled back. `orm_errors.py` connects this with the hooks.
"""

from contextlib import closing, suppress
from typing import Any, Final

from jobrunner.client.queries import IS_STANDBY
from jobrunner.client.server_error import server_error
from jobrunner.model.middleware import FROM_STANDBY

PARAMETER: Final = "in_hot_standby"  # the server reports it without being asked
REMEDY: Final = "if this connection leads to a standby, add target_session_attrs=read-write to its connection string"


def may_be_from_standby(error: BaseException) -> bool:
    """Return whether this error, or one that caused it, is what a standby answers to a handler that wants to write."""
    try:
        return server_error(error).is_read_only
    except Exception:  # a handler's own exception may have attributes that cannot be read
        return False


def mark_if_standby(error: BaseException, connection: Any) -> bool:
    """Mark the error if it or the driver's connection shows that a standby has sent it, and return whether so."""
    if may_be_from_standby(error) and (server_error(error).proves_standby or _parameter(connection) == "on"):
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


def _parameter(connection: Any) -> object:
    if hasattr(connection, "get_settings"):  # asyncpg
        return getattr(connection.get_settings(), PARAMETER, None)
    if hasattr(connection, "parameter_statuses"):  # pg8000
        return dict(connection.parameter_statuses).get(PARAMETER)
    if hasattr(connection, "info"):  # psycopg and psycopg2
        return connection.info.parameter_status(PARAMETER)
    return None
