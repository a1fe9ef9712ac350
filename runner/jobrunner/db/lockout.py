"""Recognizes a lockout: a refusal by the database that only a restart of the command can cure.

There are two. The server refuses a password that is fixed for the life of the process, or a role that is fixed in the
same way has been dropped. A new start reads the application's secrets again.
"""

import os
from math import inf
from time import monotonic
from typing import Final

import psycopg
from psycopg.conninfo import conninfo_to_dict

from jobrunner.db.call import first_line
from jobrunner.db.connect_failures import is_login_refused, is_password_refused
from jobrunner.db.dsn_function import Dsn, DsnFunction
from jobrunner.errors import ConnectError

LOCKOUT_SECONDS: Final = 120.0  # long enough for an administrator to undo a mistake
MAX_USERS: Final = 256  # remembered; a function may return a new one for each connection
REFUSED_PASSWORD: Final = (
    "the database has refused the password for two minutes: {}: "
    "restart with the current password, or use --dsn-from for one that changes"
)
DROPPED_ROLE_LOCKOUT: Final = (
    "logins have been refused for two minutes, because the runner's role has been dropped: "
    "restart with a login that exists, or use --dsn-from for one that changes"
)


class LockoutError(ConnectError):
    """The runner exits, because only a restart can give it a login that works."""


class LoginRecord:
    """How this process's attempts to log in to one database have ended.

    Attributes:
        is_refused: The server has refused the latest attempt, for any reason.
        lockout: Set while it refuses a fixed password or a dropped, fixed role, once it has done so for LOCKOUT_SECONDS
            with no login between.
        users: The latest roles that have logged in, except those that are known to be dropped.
        drops: How often a role was found to be dropped. When this changes, every session checks its own.
        dropped_at: When that last happened, on the monotonic clock.
    """

    def __init__(self) -> None:
        self.is_refused = False
        self.lockout: LockoutError | None = None
        self.drops = 0
        self.dropped_at = -inf
        self.users: tuple[str, ...] = ()
        self._without_role_since = inf
        self._first_refusal: tuple[str, float] | None = None  # the password, and the time

    @property
    def awaits_new_role(self) -> bool:
        """Whether a role has been dropped, and no login has succeeded since."""
        return self._without_role_since < inf

    def role_dropped(self, user: str, *, is_replaced: bool = False) -> None:
        self.users = tuple(each for each in self.users if each != user)
        if not is_replaced:
            self._without_role_since = min(self._without_role_since, monotonic())
        self.drops += 1
        self.dropped_at = monotonic()

    def succeeded(self, user: str) -> None:
        self.is_refused = False
        self.lockout = None
        self._first_refusal = None
        self._without_role_since = inf
        if user not in self.users:
            self.users = (*self.users, user)[-MAX_USERS:]

    def failed(self, error: psycopg.Error, fixed_password: str | None = None, *, is_user_fixed: bool = False) -> None:
        """Note a failed attempt, with its password if that is fixed."""
        self.is_refused = is_login_refused(error)
        if self.is_refused and is_user_fixed and monotonic() - self._without_role_since >= LOCKOUT_SECONDS:
            self.lockout = LockoutError(DROPPED_ROLE_LOCKOUT)
            return
        if fixed_password is None or not is_password_refused(error):
            self.lockout = None
            return
        first = self._first_refusal
        if first is None or first[0] != fixed_password:
            first = self._first_refusal = (fixed_password, monotonic())
        has_lasted = monotonic() - first[1] >= LOCKOUT_SECONDS
        self.lockout = LockoutError(REFUSED_PASSWORD.format(_reason(error))) if has_lasted else None


def may_be_fixed(source: Dsn) -> bool:
    """Return whether this is a text, or Django's backend, which may only repeat the settings."""
    return isinstance(source, str) or (isinstance(source, DsnFunction) and source.is_djangos)


def fixed_password(source: Dsn, dsn: str, error: psycopg.Error) -> str | None:
    """Return the password of a failed attempt with `dsn`, unless it came from a file or the user's function."""
    if password := conninfo_to_dict(dsn).get("password"):
        return str(password) if may_be_fixed(source) else None
    variable = os.environ.get("PGPASSWORD")
    if not variable or error.pgconn is None:
        return None
    return variable if error.pgconn.password == os.fsencode(variable) else None  # a service file's password wins


def _reason(error: psycopg.Error) -> str:
    return first_line(error).removeprefix("connection failed: ")
