"""Finds out whether a handler's error is due to the runner's own login, by logging in again.

The runner's open sessions survive a new password, so a handler that connects is usually the first to be refused.
"""

import threading
from collections.abc import Callable
from contextlib import closing
from math import inf
from time import monotonic
from typing import Final

import psycopg

from jobrunner.client.dropped_role import proves_dropped_role, suggests_dropped_role
from jobrunner.db.call import first_line, read, send
from jobrunner.db.connect import Target, connect
from jobrunner.db.connect_failures import (
    DsnError,
    RoleDropped,
    is_login_refused,
    is_server_full,
    suggests_refused_login,
)
from jobrunner.db.queries.process import find_missing_roles
from jobrunner.db.reconnect import OutageTracker
from jobrunner.execution.free_retries.rules import DROPPED_ROLE
from jobrunner.model.middleware import causes_of

INTERVAL_SECONDS: Final = 1.0  # for so long, a login answers for known errors, and a failed one for all
MAX_KNOWN_ERRORS: Final = 1000


def find_symptom(error: BaseException | None) -> BaseException | None:
    """Return the driver's error behind a handler's, if a refused login or a dropped role could have caused it."""
    for cause in reversed(causes_of(error)):
        if isinstance(cause, RoleDropped) or suggests_dropped_role(cause) or suggests_refused_login(cause):
            return cause
    return None


class LoginCheck:
    """Safe to use from any thread. Jobs that fail together share one login."""

    def __init__(self, target: Target, outages: OutageTracker, on_refused: Callable[[], None]) -> None:
        self._target = target
        self._outages = outages
        self._on_refused = on_refused
        self._lock = threading.Lock()
        self._tried_at = -inf
        self._failure: str | None = None  # of the latest login
        self._known_errors: set[str] = set()  # those that handlers have raised although the runner could log in

    def explain(self, error: BaseException, *, started_at: float) -> str | None:
        """Return why the error of a run is not its job's fault, or None if it is. This may wait for a login."""
        symptom = find_symptom(error)
        if symptom is None:
            return None
        if isinstance(symptom, RoleDropped) or proves_dropped_role(symptom):
            return DROPPED_ROLE
        logins = self._target.logins
        failure = None if logins.dropped_at >= started_at else self._check(first_line(symptom))
        return DROPPED_ROLE if logins.dropped_at >= started_at else failure

    def _check(self, error: str) -> str | None:
        """Return why the runner cannot log in, if it cannot.

        The password may have changed since the latest login, so a new error gets another at once. Errors are known by
        their text, because one job's missing table has the same class as another's dropped role.
        """
        asked_at = monotonic()
        with self._lock:
            is_recent = monotonic() < self._tried_at + INTERVAL_SECONDS
            may_reuse = is_recent and (self._failure is not None or error in self._known_errors)
            if self._tried_at <= asked_at and not may_reuse:
                self._tried_at = monotonic()
                self._failure = self._log_in()
            if len(self._known_errors) >= MAX_KNOWN_ERRORS:
                self._known_errors.clear()
            if self._failure is None:
                self._known_errors.add(error)
            return self._failure

    def _log_in(self) -> str | None:
        """Also note which of the runner's earlier roles have been dropped. Its sessions may not have noticed yet."""
        logins = self._target.logins
        try:
            with closing(connect(self._target, "login check")) as connection:
                earlier = [user for user in logins.users if user != connection.info.user]
                call = find_missing_roles(earlier)
                missing = read(send(connection, call), call) if earlier else []
        except psycopg.Error as error:
            if is_server_full(error):  # this can last while jobs run, and says nothing against the login
                return None
            if is_login_refused(error) or isinstance(error, DsnError):
                self._outages.failed(error)
                self._on_refused()
            return f"the runner cannot log in: {first_line(error)}"
        for user in missing:
            logins.role_dropped(user, is_replaced=True)
        return None
