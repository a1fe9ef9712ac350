"""Marks the errors of an ORM's connection that led to a standby, or whose role has been dropped, for a free retry.

A handler's own mistake can cause the same errors. Unless the error or the driver shows the cause, the ORM's hook asks
the server as soon as the transaction has been rolled back. The hooks are in `integrations`.
"""

from contextlib import suppress
from typing import Any

from jobrunner.client.dropped_role import has_dropped_role, proves_dropped_role, suggests_dropped_role
from jobrunner.execution.free_retries.rules import DROPPED_ROLE, LOGIN_PROBLEM
from jobrunner.execution.free_retries.standby import mark_after_asking, mark_if_standby, may_be_from_standby
lazy from jobrunner.db.libpq import expire_prepared  # the users of other drivers may lack psycopg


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


def expire_after_error(connection: Any) -> None:
    """Make a driver's connection prepare its statements again, because a migration may have outdated them.

    psycopg forgets them at a rollback. In autocommit mode there is none, so the error would come back in every job.
    """
    if getattr(connection, "prepare_threshold", None) is not None and connection.autocommit:
        expire_prepared(connection)
