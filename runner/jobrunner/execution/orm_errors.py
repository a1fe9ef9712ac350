"""Marks the errors of an ORM's connection that led to a standby, or whose role has been dropped, for a free retry.

A handler's own mistake can cause the same errors. Unless the error or the driver shows the cause, the ORM's hook asks
the server as soon as the transaction has been rolled back. `deploy/django_setup.py` has Django's hook.
"""

import sys
from contextlib import suppress
from importlib import import_module
from typing import Any

from jobrunner.client.dropped_role import has_dropped_role, proves_dropped_role, suggests_dropped_role
from jobrunner.execution.free_retries import DROPPED_ROLE, LOGIN_PROBLEM
from jobrunner.execution.orm_statements import expire_after_error
from jobrunner.execution.standby import mark_after_asking, mark_if_standby, may_be_from_standby


def mark_if_evident(error: BaseException, connection: Any) -> bool:
    """Mark an error whose cause needs no query. Returns whether the driver's connection has to be replaced."""
    if proves_dropped_role(error):
        vars(error)[LOGIN_PROBLEM] = DROPPED_ROLE
        return True
    return mark_if_standby(error, connection)


def is_worth_asking(error: BaseException) -> bool:
    return may_be_from_standby(error) or suggests_dropped_role(error)


def ask_and_mark(error: BaseException, connection: Any) -> bool:
    """Roll back a DB-API connection, and ask the server. Returns whether the connection has to be replaced."""
    if may_be_from_standby(error):
        mark_after_asking(error, connection)
        return False  # only a pooler hides a standby, and a new connection to the pooler would not help
    is_dropped = False
    with suppress(Exception):  # the handler's own error is the one to report
        connection.rollback()
        is_dropped = has_dropped_role(connection)
        connection.rollback()
    if is_dropped:
        vars(error)[LOGIN_PROBLEM] = DROPPED_ROLE
    return is_dropped


def watch_sqlalchemy() -> None:
    """Make every engine treat such an error like a lost connection, and so renew its pool."""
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

    import_module("sqlalchemy.event").listen(connection, "rollback", ask, once=True)
