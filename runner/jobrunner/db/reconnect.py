"""Handles outages of the database: logs each cause once, and retries with backoff."""

import logging
import re
import threading
from collections.abc import Callable
from math import inf
from random import random
from time import monotonic
from typing import Final, TypeVar

import psycopg

from jobrunner.client.server_error import server_error
from jobrunner.db.call import INCOMPLETE_REMEDY, READ_ONLY_REMEDY, first_line, is_schema_incomplete
from jobrunner.db.connect_failures import DsnError, is_login_refused, is_server_full
from jobrunner.errors import COPIED_DATABASE
from jobrunner.process.logs import event

T = TypeVar("T")

FIRST_PAUSE_SECONDS: Final = 0.1
LONGEST_PAUSE_SECONDS: Final = 1.0
TRUSTED_SECONDS: Final = 30.0  # if a job crashed the server, it is claimed again within this time
# The sources of errors without a specific code, when an upgrade has replaced a running server's libraries.
LOADING: Final = ("internal_load_library", "incompatible_module_error")
FULL_SECONDS: Final = 10.0  # a thread that lacks a connection tries again well within this time
MAX_CAUSES: Final = 100  # logged for one outage
TIMEOUTS: Final = (psycopg.errors.QueryCanceled, psycopg.errors.LockNotAvailable)
REPEAT_LOG_SECONDS: Final = 60.0  # between two lines about the same timeout, missing object or copy
LASTING_FAILURES: Final = 5  # in a row, which takes a second or more


def is_transient(error: psycopg.Error) -> bool:
    """Return whether a retry may succeed. No SQLSTATE means a broken connection, or a value that psycopg refused."""
    if error.sqlstate is None:
        return not isinstance(error, psycopg.DataError | psycopg.ProgrammingError)
    return server_error(error).is_transient or error.diag.source_function in LOADING


def interrupted_call(error: psycopg.Error) -> str | None:
    """Return the name of the function that the client had called, which is the last in the error's context."""
    outermost = (error.diag.context or "").rpartition("\n")[2]
    found = re.search(r'(\w+)(?:\(|")', outermost)
    return found[1] if found else None


class OutageTracker:
    """Tracks outages for all threads, and logs each cause of an outage once.

    A timeout is not an outage, and neither is a missing table or function, or a copy that refuses claims.
    """

    def __init__(self) -> None:
        self.login_refused = False  # open connections may still work, but new ones cannot be made
        self._lacks_dsn = False  # the same, because the function that returns the DSN has failed
        self._lock = threading.Lock()
        self._causes: set[str] = set()
        self._down_since: float | None = None
        self._back_at = monotonic()
        self._full_at = -inf
        self._logged_at: dict[str, float] = {}  # by the call that timed out, or the error's message

    @property
    def cannot_log_in(self) -> bool:
        """Whether a call that succeeds on an open connection says nothing about new ones. `logged_in` ends that."""
        return self.login_refused or self._lacks_dsn

    @property
    def lacks_connections(self) -> bool:
        """Whether the server has just refused a connection because it, or the login, has too many."""
        return monotonic() - self._full_at < FULL_SECONDS

    @property
    def trusted(self) -> bool:
        """Whether the database has been up for so long that the current jobs are unlikely to crash it."""
        return self._down_since is None and monotonic() - self._back_at > TRUSTED_SECONDS

    def failed(self, error: psycopg.Error) -> None:
        """Note that a call failed."""
        if isinstance(error, TIMEOUTS):
            call = interrupted_call(error) or "-"
            if self._start_log_interval(call):
                event(logging.WARNING, "call_timed_out", call=call, error=first_line(error), sqlstate=error.sqlstate)
            return
        if is_schema_incomplete(error):
            if self._start_log_interval(first_line(error)):
                event(logging.ERROR, "schema_incomplete", error=first_line(error), remedy=INCOMPLETE_REMEDY)
            return
        if error.sqlstate == COPIED_DATABASE:
            if self._start_log_interval(first_line(error)):
                event(logging.ERROR, "database_is_copy", error=first_line(error), remedy=error.diag.message_hint)
            return
        remedy = READ_ONLY_REMEDY if server_error(error).is_read_only else None
        cause = remedy or re.sub(r"\d+", "", first_line(error))  # a standby's message differs for each statement
        with self._lock:
            self._down_since = self._down_since or monotonic()
            self.login_refused = self.login_refused or is_login_refused(error)
            self._lacks_dsn = self._lacks_dsn or isinstance(error, DsnError)
            if is_server_full(error):
                self._full_at = monotonic()
            is_new = cause not in self._causes and len(self._causes) < MAX_CAUSES
            if is_new:
                self._causes.add(cause)
        if is_new:
            level = logging.WARNING if is_transient(error) and not is_login_refused(error) else logging.ERROR
            event(level, "database_lost", error=first_line(error), sqlstate=error.sqlstate, remedy=remedy)

    def _start_log_interval(self, subject: str) -> bool:
        """Return whether a line about this subject is due, and if so note that it is logged now."""
        with self._lock:
            is_due = monotonic() - self._logged_at.get(subject, -inf) >= REPEAT_LOG_SECONDS
            if is_due:
                self._logged_at[subject] = monotonic()
        return is_due

    def logged_in(self) -> None:
        """End an outage that a refused login or a missing DSN has caused.

        Any other outage stays open, because a read-only server accepts logins too.
        """
        if self.cannot_log_in:
            self.login_refused = False
            self._lacks_dsn = False
            self.answered()

    def answered(self) -> None:
        """Note that a call succeeded again."""
        with self._lock:
            since = self._down_since
            if since is None or self.cannot_log_in:
                return
            self._down_since = None
            self._back_at = monotonic()
            self._causes.clear()
        event(logging.INFO, "database_back", seconds=round(monotonic() - since, 1))


class Backoff:
    """The pauses of one thread: 0.1 s, doubled up to 1 s, with jitter that takes off up to half."""

    def __init__(self, outages: OutageTracker, random: Callable[[], float] = random) -> None:
        self._outages, self._random = outages, random
        self._failures = 0
        self._last_error: psycopg.Error | None = None

    @property
    def failing(self) -> bool:
        """Whether the last call of this thread has failed."""
        return self._failures > 0

    @property
    def lasting_error(self) -> psycopg.Error | None:
        """The latest error, if several calls in a row have failed."""
        return self._last_error if self._failures >= LASTING_FAILURES else None

    def wait(self, error: psycopg.Error, until: threading.Event) -> None:
        """Note a failure and pause; the event ends the pause."""
        until.wait(self.seconds_after(error))

    def seconds_after(self, error: psycopg.Error) -> float:
        """Note a failure and return the seconds to pause."""
        self._outages.failed(error)
        self._last_error = error
        doubled: float = FIRST_PAUSE_SECONDS * 2.0 ** min(self._failures, 10)
        self._failures += 1
        return min(doubled, LONGEST_PAUSE_SECONDS) * (1 - self._random() / 2)

    def reset(self) -> None:
        """Note a success."""
        if self._failures:
            self._failures = 0
            self._outages.answered()

    def retry_transient(self, call: Callable[[], T], until: threading.Event, given_up: Callable[[], bool]) -> T:
        """Retry a call on transient errors, but not on a refused login. The call must be safe to repeat."""
        while True:
            try:
                result = call()
            except psycopg.Error as error:
                if is_login_refused(error):
                    self._outages.failed(error)
                    raise
                if given_up() or until.is_set() or not is_transient(error):
                    raise
                self.wait(error, until)
            else:
                self.reset()
                return result
