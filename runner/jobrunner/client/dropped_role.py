"""Recognizes, with any driver, a connection whose role has been dropped.

Dropping a role does not end its sessions. They lose their privileges, unless they have assumed another role. In that
case, only the statements that read `session_user` fail, as the audit does.
"""

from contextlib import closing
from typing import Any, Final

from jobrunner.client.server_error import ServerError, server_error

REQUIRE_ROLE: Final = "select current_user, session_user"  # fails if either role has been dropped
INVALID_ROLE: Final = ("42704", "GetUserNameFromId")
# A missing privilege, type, table or function: the search path skips a schema that the role may not use.
SYMPTOMS: Final = ("42501", "42704", "42P01", "42883")


def proves_dropped_role(error: BaseException) -> bool:
    """Return whether the server has failed to find the name of the session's role."""
    cause = _server_error(error)
    return (cause.sqlstate, cause.routine) == INVALID_ROLE


def suggests_dropped_role(error: BaseException) -> bool:
    """Return whether a dropped role is among the possible causes of this error."""
    return _server_error(error).sqlstate in SYMPTOMS


def require_role(connection: Any) -> None:
    """Raise the driver's error if a DB-API connection is broken, or its role has been dropped."""
    with closing(connection.cursor()) as cursor:
        cursor.execute(REQUIRE_ROLE)


def has_dropped_role(connection: Any) -> bool:
    """Ask the server through a DB-API connection. It cannot answer in an aborted transaction."""
    try:
        require_role(connection)
    except Exception as error:
        return proves_dropped_role(error)
    return False


def _server_error(error: BaseException) -> ServerError:
    try:
        return server_error(error)
    except Exception:  # a handler's own exception may have attributes that cannot be read
        return ServerError()
