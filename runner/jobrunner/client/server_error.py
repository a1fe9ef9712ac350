"""Reads PostgreSQL's error out of the exception of any driver or ORM."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from jobrunner.errors import LEASE_LOST

# Transient SQLSTATEs: connection, conflict, resources, shutdown, read-only after a failover, and timeouts.
TRANSIENT: Final = ("08", "40", "53", "57", "58", "25006", "25P03", "55P03")
# The server cannot read an argument: a character outside its encoding, invalid JSON, or JSON that is nested too deeply.
UNREADABLE: Final = ("22021", "22P02", "22P05", "54001")


class ServerError(NamedTuple):
    """The fields of an error that the server sent. All are empty for any other exception."""

    sqlstate: str = ""
    message: str = ""
    context: str = ""
    routine: str = ""  # the server's C function that raised it; unlike the message, it is never translated
    detail: str = ""

    @property
    def is_rejection(self) -> bool:
        """Whether a function met an obstacle such as a trigger, rather than an outage, conflict or lost lease.

        An error without a context arose outside any function, for example because the transaction was aborted.
        """
        return bool(self.context) and not self.sqlstate.startswith((LEASE_LOST, *TRANSIENT, *UNREADABLE))


def server_error(error: BaseException) -> ServerError:
    """Unwrap the error. Unlike the text of an ORM's exception, the message never quotes the statement's parameters."""
    cause: Any = error
    seen: set[int] = set()
    while cause is not None and id(cause) not in seen:
        seen.add(id(cause))
        if hasattr(cause, "diag"):  # psycopg and psycopg2
            return _read(cause.diag, "sqlstate", "message_primary", "context", "source_function", "message_detail")
        if hasattr(cause, "sqlstate") and hasattr(cause, "context"):  # asyncpg
            return _read(cause, "sqlstate", "message", "context", "server_source_function", "detail")
        if cause.args and isinstance(cause.args[0], Mapping):  # pg8000, which keeps the protocol's field codes
            return ServerError(*(cause.args[0].get(code, "") for code in "CMWRD"))
        cause = cause.__cause__
    return ServerError()


def _read(fields: object, *names: str) -> ServerError:
    return ServerError(*(getattr(fields, name, None) or "" for name in names))
