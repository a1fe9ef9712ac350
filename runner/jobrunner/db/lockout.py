"""Recognizes a lockout: a refusal by the database that only a restart of the command can cure.

There are two. The server refuses a password that is fixed for the life of the process, or the role of the runner's
sessions has been dropped. A new start reads the application's secrets again.
"""

from __future__ import annotations

import os
from time import monotonic
from typing import Final

import psycopg
from psycopg.conninfo import conninfo_to_dict

from jobrunner.db.call import first_line
from jobrunner.db.connect_failures import is_login_refused, is_password_refused
from jobrunner.db.dsn_function import Dsn, DsnFunction
from jobrunner.errors import ConnectError

LOCKOUT_SECONDS: Final = 120.0  # long enough for an administrator to undo a mistake
REFUSED_PASSWORD: Final = (
    "the database has refused the password for two minutes: {}: "
    "restart with the current password, or use --dsn-from for one that changes"
)
DROPPED_ROLE: Final = (
    "claims have been denied for two minutes, because the role of the runner's sessions has been dropped: "
    "restart with a login that exists"
)


class LockoutError(ConnectError):
    """The runner exits, because only a restart can give it a login that works."""


class LoginRecord:
    """How this process's attempts to log in to one database have ended.

    Attributes:
        is_refused: The server has refused the latest attempt, for any reason.
        lockout: Set while it refuses a fixed password, once it has done so for LOCKOUT_SECONDS with no login between.
    """

    def __init__(self) -> None:
        self.is_refused = False
        self.lockout: LockoutError | None = None
        self._first_refusal: tuple[str, float] | None = None  # the password, and the time

    def succeeded(self) -> None:
        self.is_refused = False
        self.lockout = None
        self._first_refusal = None

    def failed(self, error: psycopg.Error, fixed_password: str | None = None) -> None:
        """Note a failed attempt, with its password if that is fixed."""
        self.is_refused = is_login_refused(error)
        if fixed_password is None or not is_password_refused(error):
            self.lockout = None
            return
        first = self._first_refusal
        if first is None or first[0] != fixed_password:
            first = self._first_refusal = (fixed_password, monotonic())
        has_lasted = monotonic() - first[1] >= LOCKOUT_SECONDS
        self.lockout = LockoutError(REFUSED_PASSWORD.format(_reason(error))) if has_lasted else None


def fixed_password(source: Dsn, dsn: str, error: psycopg.Error) -> str | None:
    """Return the password of a failed attempt with `dsn`, unless it came from a file or the user's function."""
    if password := conninfo_to_dict(dsn).get("password"):
        is_fixed = isinstance(source, str) or (isinstance(source, DsnFunction) and source.is_djangos)
        return str(password) if is_fixed else None
    variable = os.environ.get("PGPASSWORD")
    if not variable or error.pgconn is None:
        return None
    return variable if error.pgconn.password == os.fsencode(variable) else None  # a service file's password wins


def _reason(error: psycopg.Error) -> str:
    return first_line(error).removeprefix("connection failed: ")
