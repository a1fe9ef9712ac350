"""Chooses the connection for each statement: the caller's, a test's, Django's or one of our own."""

import os
import sys
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, TypeVar

import psycopg

from jobrunner.celery.current import Phase, current_run
from jobrunner.client.default import DefaultConnection
from jobrunner.client.dropped_role import has_dropped_role, suggests_dropped_role
from jobrunner.client.server_error import server_error
from jobrunner.db.connect import Target, connect, detect
from jobrunner.db.connect_failures import RoleDropped
from jobrunner.db.dsn import FUNCTION_VARIABLE
from jobrunner.db.dsn_function import Dsn
from jobrunner.db.reconnect import Backoff, OutageTracker, is_transient
from jobrunner.db.session_tenant import acting_like
from jobrunner.deploy.api import dsn_of
from jobrunner.errors import UsageError
from jobrunner.execution.coroutines import running_loop
from jobrunner.integrations.django.health import check_at_checkout
from jobrunner.process.platforms import wait_for_sockets
lazy from jobrunner.django.config import dsn_function as django_dsn_function

T = TypeVar("T")

MAX_IDLE_CONNECTIONS: Final = 4

_NEVER: Final = threading.Event()
_pinned: Final[ContextVar[Any]] = ContextVar("pinned_connection", default=None)


class Connections:
    """An application's ways to the database. It is safe to use from any thread, and after a fork."""

    def __init__(self, dsn: Any, connection: Callable[[], Any] | None) -> None:
        self.thread = _ThreadState()
        self._dsn = dsn
        self._connection = connection
        self._pool: _Pool | None = None
        self._outages = OutageTracker()

    def dsn(self) -> Dsn:
        """Return where our own connections go. Raises UsageError if nothing says so."""
        if self._dsn is None and DefaultConnection.of_framework:
            of_django: Dsn = django_dsn_function()
            return of_django
        try:
            return dsn_of(self._dsn)
        except UsageError as error:
            if self._dsn is not None or os.environ.get("JOBRUNNER_DSN") or os.environ.get(FUNCTION_VARIABLE):
                raise
            raise UsageError("Celery has no database: set JOBRUNNER_DSN, or write attach(app, dsn=...)") from error

    def use(self, database: Target | Dsn) -> None:
        """Connect to the database of this process's runner from now on."""
        self.close()
        self._pool = _Pool(database)

    def close(self) -> None:
        """Close our idle connections."""
        if self._pool is not None:
            self._pool.close()

    # -- transactions

    def shared(self) -> Any:
        """Return the connection that all statements must use at the moment, if there is one."""
        run = current_run()
        return _pinned.get() or (run.test_transaction if run else None)

    def callers_transaction(self) -> Any:
        """Return the connection or session that a new task joins, or None if nobody would commit one."""
        run = current_run()
        if (run and run.phase is not Phase.BODY) or not self.thread.may_join or _is_celery_call():
            return None
        if self._connection:
            return self._connection()
        return django_transaction()

    @contextmanager
    def joining_nothing(self) -> Iterator[None]:
        """Commit the tasks that this thread sends during a with block at once."""
        before = self.thread.may_join
        self.thread.may_join = False
        try:
            yield
        finally:
            self.thread.may_join = before

    @contextmanager
    def pinned(self, connection: Any) -> Iterator[None]:
        """Run all statements of a with block on this connection."""
        token = _pinned.set(connection)
        try:
            yield
        finally:
            _pinned.reset(token)

    def atomically(self, work: Callable[[], T], begin: Callable[[Any], object]) -> T:
        """Call a function whose statements share one transaction. It may be called again after an outage."""
        if self.shared() is not None:
            return work()

        def in_transaction() -> T:
            with self._own_pool().borrow() as connection, connection.transaction(), self.pinned(connection):
                begin(connection)
                return work()

        return self.with_outage_retries(in_transaction)

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """Keep a failed statement of a with block from aborting the transaction of `atomically`."""
        pinned = _pinned.get()
        try:
            with nullcontext() if pinned is None else pinned.transaction():
                yield
        except Exception as error:
            if pinned is not None and _is_due_to_dropped_role(error, pinned):  # so the transaction must be repeated
                raise RoleDropped from error
            raise

    # -- single statements

    def for_reading(self) -> AbstractContextManager[Any]:
        """Lend a connection. A task's own transaction never holds it back."""
        if (shared := self.shared()) is not None:
            return nullcontext(shared)
        if current_run() is None and (of_django := django_transaction()) is not None:
            return nullcontext(of_django)
        return self.for_writing()

    def for_writing(self) -> AbstractContextManager[Any]:
        """Lend a connection that commits at once, except in a test. Connecting is all that can fail here."""
        if (shared := self.shared()) is not None:
            return nullcontext(shared)
        of_django = None if current_run() else _django_connection()
        if of_django is None:
            pool = self._own_pool()
            return pool.borrow(pool.take())
        if django_transaction() is None:
            _reconnect(of_django)
            return _borrow_from_django(of_django)
        if any(getattr(block, "_from_testcase", False) for block in of_django.atomic_blocks):
            return nullcontext(of_django)
        # An idle connection of ours would keep Django from dropping a test database.
        return _beside_django(connect(detect(Target(self.dsn())), "celery"), of_django)

    @contextmanager
    def many_writes(self) -> Iterator[None]:
        """Use one connection for a with block, if each write would otherwise open its own."""
        if current_run() is not None or django_transaction() is None:
            yield
            return
        with self.for_writing() as connection, self.pinned(connection):
            yield

    def with_outage_retries(self, call: Callable[[], T]) -> T:
        """Wait out an outage in a running task. Anywhere else, somebody is waiting for an answer."""
        run = current_run()
        if run is None or self.shared() is not None or not self.thread.may_wait:
            return self.with_new_role(call)
        return Backoff(self._outages).retry_transient(call, _NEVER, lambda: run.ctx.cancelled)

    def with_new_role(self, call: Callable[[], T]) -> T:
        """Repeat a call whose connection had outlived its role. That is always safe, because the server refused it."""
        try:
            return call()
        except RoleDropped:
            if self.shared() is not None:
                raise
        return call()

    @contextmanager
    def without_outage_retries(self) -> Iterator[None]:
        """Let an outage raise during a with block, for a caller that holds a lock and will try again."""
        self.thread.may_wait = False
        try:
            yield
        finally:
            self.thread.may_wait = True

    def _own_pool(self) -> _Pool:
        if self._pool is None:
            self._pool = _Pool(self.dsn())
        return self._pool


class _ThreadState(threading.local):
    may_join = True
    may_wait = True


class _Pool:
    """Autocommit connections. A thread that finds none idle opens another."""

    def __init__(self, database: Target | Dsn) -> None:
        self._database = database
        self._idle: dict[int, list[psycopg.Connection[Any]]] = {}  # by process: a child must leave its parent's alone
        self.close = partial(_close_all, self._idle)
        weakref.finalize(self, self.close)

    def take(self) -> psycopg.Connection[Any]:
        idle = self._idle.setdefault(os.getpid(), [])
        while (connection := _pop(idle)) is not None:
            if not _has_input(connection):
                return connection
            connection.close()  # the server has hung up
        if not isinstance(self._database, Target):
            self._database = detect(Target(self._database))
        return connect(self._database, "celery")

    @contextmanager
    def borrow(self, taken: psycopg.Connection[Any] | None = None) -> Iterator[psycopg.Connection[Any]]:
        connection = taken or self.take()
        idle = self._idle[os.getpid()]
        try:
            yield connection
        except BaseException as error:
            with closing(connection):  # a time limit may have struck in the middle of a statement
                is_dropped = _is_due_to_dropped_role(error, connection)
            if is_dropped:
                self.close()
                raise RoleDropped from error
            raise
        if len(idle) < MAX_IDLE_CONNECTIONS:
            idle.append(connection)
        else:
            connection.close()


@contextmanager
def _borrow_from_django(of_django: Any) -> Iterator[Any]:
    """Lend Django's connection outside a transaction. Django would keep it after its role has been dropped."""
    try:
        yield of_django
    except Exception as error:
        if not _is_due_to_dropped_role(error, of_django.connection):
            raise
        check_at_checkout(of_django)  # the other connections of a pool have the same role
        of_django.connection.close()
        of_django.close()
        raise RoleDropped from error


@contextmanager
def _beside_django(connection: psycopg.Connection[Any], of_django: Any) -> Iterator[Any]:
    """Lend a new connection that acts for the same tenant as Django's open transaction, and then close it."""
    raw = of_django.connection
    with closing(connection), nullcontext() if raw is None or raw.closed else acting_like(connection, raw):
        yield connection


def _is_due_to_dropped_role(error: BaseException, connection: Any) -> bool:
    return isinstance(error, Exception) and suggests_dropped_role(error) and has_dropped_role(connection)


def is_outage(error: BaseException) -> bool:
    """Return whether an error of psycopg or Django may pass by itself."""
    if isinstance(error, psycopg.Error):
        return is_transient(error)
    django = sys.modules.get("django.db.utils")
    if django is None or not isinstance(error, django.OperationalError | django.InterfaceError):
        return False
    cause = server_error(error)
    return not cause.sqlstate or cause.is_transient


def django_transaction() -> Any:
    """Return Django's connection if it is in a transaction."""
    found = _django_connection()
    if found is None:
        return None
    commits = found.settings_dict["AUTOCOMMIT"] if found.connection is None else found.autocommit
    return found if found.in_atomic_block or not commits else None


def _django_connection() -> Any:
    """Return Django's connection, unless the caller is a coroutine, in which Django refuses to use it."""
    return DefaultConnection.of_framework() if DefaultConnection.of_framework and running_loop() is None else None


def _reconnect(of_django: Any) -> None:
    """Replace a broken connection. Django does that only between requests, which a scheduler does not have."""
    raw = of_django.connection
    if raw is not None and (raw.closed or _has_input(raw)) and not of_django.is_usable():
        of_django.close()
    of_django.ensure_connection()


def _is_celery_call() -> bool:
    """Return whether this is the command `celery call`, which exits without a commit."""
    command = sys.modules.get("celery.bin.call")
    context = command and sys.modules["click"].get_current_context(silent=True)
    return bool(command and context and context.command is command.call)


def _pop(idle: list[psycopg.Connection[Any]]) -> psycopg.Connection[Any] | None:
    try:
        return idle.pop()
    except IndexError:  # a test for emptiness would race with other threads
        return None


def _close_all(idle: Mapping[int, list[psycopg.Connection[Any]]]) -> None:
    while (connection := _pop(idle.get(os.getpid(), []))) is not None:
        connection.close()


def _has_input(connection: Any) -> bool:
    return bool(wait_for_sockets(0, read=[connection.fileno()]))
