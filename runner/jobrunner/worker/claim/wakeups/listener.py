"""Lets the fetcher sleep until another thread wakes it, PostgreSQL notifies it of new jobs, or it is time to poll.

LISTEN can succeed and still deliver nothing, as behind a transaction pooler. So after connecting, the listener sends
itself a test notification from another connection. `hears` is true only once that has arrived. If it does not arrive,
the runner relies on polling, and the listener tries again later.
"""

import contextlib
import logging
import socket
import weakref
from math import inf
from time import monotonic
from typing import Any, Final

import psycopg

from jobrunner.db.queries.process import listen, notify
from jobrunner.db.reconnect import Backoff, OutageTracker
from jobrunner.db.session import Session
from jobrunner.process.logs import event
from jobrunner.process.platforms import wait_for_sockets
from jobrunner.worker.config import RunnerConfig

PROOF_SECONDS: Final = 3.0  # the time allowed for our own test notification to arrive
DEAF_SECONDS: Final = 300.0  # before a connection that receives no notifications is tried again


class Listener:
    """Used only by the fetcher's thread, except that any thread may call `wake`."""

    def __init__(self, config: RunnerConfig, claims: Session, outages: OutageTracker) -> None:
        self.hears = False  # notifications are known to arrive
        self.is_deaf = not config.listen  # none will arrive, until a later attempt has proved otherwise
        self._config = config
        # Share the connection of the claims, unless LISTEN has another target or there is a pooler. Through a pooler, a
        # claim could receive the test notification by chance, which would wrongly suggest that LISTEN works.
        self._is_separate = config.listen != config.target or config.target.pooler
        # A separate connection's failures say nothing about the server that has the jobs.
        self._outages = OutageTracker() if self._is_separate else outages
        self._backoff = Backoff(self._outages)
        self._session = Session(config.listen or config.target, "listener") if self._is_separate else claims
        self._test = Session(config.target, "listener test")
        self.sessions = (self._session, self._test)
        self._listening: psycopg.Connection[Any] | None = None
        self._try_at = 0.0 if config.listen else inf  # the earliest time of the next attempt
        self._proof_by = inf  # the deadline for our test notification
        self._warned = False
        self._reader, self._writer = socket.socketpair()  # wakes a thread that waits for a socket
        for end in (self._reader, self._writer):
            end.setblocking(False)
            weakref.finalize(self, end.close)  # other threads may call `wake` at any time

    def wake(self) -> None:
        """Interrupt the current wait, or else the next one."""
        with contextlib.suppress(BlockingIOError):
            self._writer.send(b"w")

    def wait(self, seconds: float) -> list[str]:
        """Sleep until the time is up, or until woken or notified. Returns the notifications' payloads."""
        conn = self._connected()
        heard: list[str] = []
        try:
            sockets = [self._reader.fileno()]
            if conn is not None:
                sockets.append(conn.fileno())
                heard = self._session.notifications()  # some may have been read along with a result
            if self._reader.fileno() in wait_for_sockets(0 if heard else seconds, read=sockets):
                self._reader.recv(4096)
            if conn is not None:
                heard += self._session.notifications()
        except psycopg.Error as error:
            self._do_without(self._backoff.seconds_after(error))
            return []
        if self._config.runner_id in heard:
            self.hears = True
            self.is_deaf = False
            self._proof_by = inf
        elif monotonic() > self._proof_by:
            if not self._warned:
                remedy = "--listen-dsn with a direct connection to the same database"
                event(logging.WARNING, "listen_deaf", remedy=remedy)
            self._warned = True
            self._do_without(DEAF_SECONDS)
        return heard

    def _connected(self) -> psycopg.Connection[Any] | None:
        """Return the listening connection, and set it up first if necessary. Returns None if there is none for now."""
        if monotonic() < self._try_at:
            return None
        began = monotonic()
        try:
            conn = self._session.connection()
            if conn is not self._listening:
                self._session.listen(listen())
                with contextlib.closing(self._test):  # proves that notifications from the jobs' server arrive
                    self._test.run(notify(payload=self._config.runner_id))
                self._listening = conn
                self._proof_by = monotonic() + PROOF_SECONDS
                self._outages.logged_in()
            # A reset ends the outage. If claims share this connection, it must be able to write first, and LISTEN does
            # not prove that: it also succeeds with default_transaction_read_only.
            if self._backoff.failing and (self._is_separate or not self._session.reports_read_only):
                self._backoff.reset()
            return conn
        except psycopg.Error as error:  # an attempt delays claims, so spend at most 5% of the time on it
            self._do_without(self._backoff.seconds_after(error) + min(20 * (monotonic() - began), DEAF_SECONDS))
            return None

    def _do_without(self, seconds: float) -> None:
        """Fall back to polling for this long."""
        self.hears = False
        self.is_deaf = True
        self._listening = None
        self._proof_by = inf
        self._try_at = monotonic() + seconds
