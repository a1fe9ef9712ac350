"""Excuses a handler whose own connection led to a standby, as a database's address can after a failover.

The server's error is the same as in a transaction that the handler made read-only, so the ORM's hook that sees it asks
the connection. `deploy/django_setup.py` has Django's hook.
"""

from __future__ import annotations

import sys
from importlib import import_module
from typing import Any, Final

from jobrunner.client.server_error import server_error
from jobrunner.errors import PermanentError
from jobrunner.execution.outcome import Outcome, released
from jobrunner.middleware import FROM_STANDBY, INSTRUCTIONS, is_from_standby

# A handler that writes to a replica by mistake must fail in the end. These allow a failover about eight minutes.
MAX_RELEASES: Final = 20
MAX_DELAY_SECONDS: Final = 30
READ_ONLY: Final = "25006"  # not imported from `db`, which needs psycopg
PARAMETER: Final = "in_hot_standby"  # the server reports it without being asked


def release_after_standby(error: BaseException | None, releases: int) -> Outcome | None:
    """Return a release if the handler has only passed on a standby's error. `releases` counts earlier ones."""
    if releases >= MAX_RELEASES or isinstance(error, (PermanentError, *INSTRUCTIONS)) or not is_from_standby(error):
        return None
    return released("the application's connection led to a read-only standby", min(2**releases, MAX_DELAY_SECONDS))


def mark_if_standby(error: BaseException, connection: Any) -> bool:
    """Mark the error if a standby has refused a write on this driver's connection, and return whether it has."""
    if server_error(error).sqlstate != READ_ONLY or _parameter(connection) != "on":
        return False
    vars(error)[FROM_STANDBY] = True
    return True


def watch_sqlalchemy() -> None:
    """Make every engine treat a standby's refusal like a lost connection, and so renew its pool."""
    if "sqlalchemy.engine" not in sys.modules:
        return
    event = import_module("sqlalchemy.event")
    engines = import_module("sqlalchemy.engine").Engine
    if not event.contains(engines, "handle_error", _on_sqlalchemy_error):
        event.listen(engines, "handle_error", _on_sqlalchemy_error)


def _on_sqlalchemy_error(context: Any) -> None:
    connection = context.connection
    if connection is None or connection.closed or connection.invalidated:
        return
    if mark_if_standby(context.original_exception, getattr(connection.connection, "driver_connection", None)):
        context.is_disconnect = True


def _parameter(connection: Any) -> object:
    if hasattr(connection, "get_settings"):  # asyncpg
        return getattr(connection.get_settings(), PARAMETER, None)
    if hasattr(connection, "parameter_statuses"):  # pg8000
        return dict(connection.parameter_statuses).get(PARAMETER)
    if hasattr(connection, "info"):  # psycopg and psycopg2
        return connection.info.parameter_status(PARAMETER)
    return None
