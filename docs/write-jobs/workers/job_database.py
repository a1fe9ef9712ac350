"""The worker's connections, and the job's transaction, in which a handler's own transactions become savepoints."""

import os
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import psycopg
from psycopg.rows import namedtuple_row

IDLE = psycopg.pq.TransactionStatus.IDLE
# The first setting ends a query whose connection is closed, except on a Windows server.
# A commit runs the cursor's query, which fails. So nothing can commit until we have closed that cursor.
SET_UP = """
    do $$ begin set local client_connection_check_interval = '1s'; exception when invalid_parameter_value then end $$;
    set local idle_in_transaction_session_timeout = '15min';
    declare commit_guard cursor with hold for select current_setting('only the worker may commit')"""
# The transaction has one such lock, and each savepoint in which it has written has another.
HAS_WRITTEN = "select count(*) > 1 from pg_locks where pid = pg_backend_pid() and locktype = 'transactionid'"


def connect(dsn: str = "", autocommit: bool = False) -> psycopg.Connection[Any]:
    dsn = dsn or os.environ["JOBRUNNER_DSN"]
    # A pooler may support neither prepared statements nor session settings.
    db = psycopg.connect(dsn, autocommit=autocommit, row_factory=namedtuple_row, prepare_threshold=None)
    db.isolation_level = psycopg.IsolationLevel.READ_COMMITTED
    return db


class Transaction:
    """The job's transaction. It runs the statements of all the handler's connections."""

    def __init__(self, db: psycopg.Connection[Any]) -> None:
        db.execute(SET_UP)
        self.db = db
        self._owner: object = None  # the connection that has the savepoint, until another one sends a statement
        self._overlapped: set[object] = set()  # those that have lost the savepoint of their writes
        self._error: Exception | None = None  # why nothing may commit
        self._lock = threading.Lock()
        self._socket = socket.socket(fileno=socket.dup(db.fileno()))
        self._socket_lock = threading.Lock()

    def use(self, connection: object) -> None:
        if self._error:
            raise self._error
        with self._lock:
            if self._owner is not connection:
                if self._owner and self.db.execute(HAS_WRITTEN).fetchone() == (True,):
                    self._overlapped.add(self._owner)
                self._release()
                self.db.execute("savepoint handler")
                self._owner = connection

    def commit(self, connection: object) -> None:
        with self._lock:
            if self._owner is connection:
                self._release()
            self._overlapped.discard(connection)

    def rollback(self, connection: object) -> None:
        if connection in self._overlapped:  # not raised here, where it would hide the cause of the rollback
            self._error = RuntimeError("writes that overlap other queries cannot roll back alone: commit them first")
        # The garbage collector rolls back an abandoned session at any moment, even while this thread has the lock.
        elif self._owner is connection and self._lock.acquire(blocking=False):
            try:
                if self._owner is connection:
                    self.db.execute("rollback to savepoint handler")
                    self._release()
            finally:
                self._lock.release()

    def unlock(self) -> None:
        """Let the worker commit."""
        if self._error:
            raise self._error
        self.forget()
        self.db.execute("close commit_guard")

    def forget(self) -> None:
        """Leave the worker's connection alone from now on."""
        with self._lock, self._socket_lock:
            self._owner = None
            self._socket.close()

    def interrupt(self) -> None:
        """End the query and the transaction. Unlike closing the connection, this is safe in another thread."""
        with self._socket_lock, suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def _release(self) -> None:
        if self._owner:
            self.db.execute("release savepoint handler")
        self._owner = None


class HandlerConnection(psycopg.Connection[Any]):
    """Shares the worker's connection. `commit` and `rollback` concern only its own statements, and commit nothing."""

    def __init__(self, begin: Callable[[], Transaction], refuse: Callable[[str], Exception], is_shared: bool) -> None:
        self._begin, self._refuse, self._is_shared = begin, refuse, is_shared
        self._transaction = begin()
        super().__init__(self._transaction.db.pgconn, namedtuple_row)
        self.prepare_threshold = None

    def wait(self, *arguments: Any, **options: Any) -> Any:
        """psycopg sends everything through this method."""
        self._transaction = self._begin()
        self._transaction.use(self)
        try:
            return super().wait(*arguments, **options)
        finally:
            if self.info.transaction_status == IDLE:
                raise self._refuse("a query has ended the job's transaction: call commit() or rollback() instead")

    def commit(self) -> None:
        self._transaction.commit(self)

    def rollback(self) -> None:
        self._transaction.rollback(self)

    def close(self) -> None:
        if not self.closed:
            self.rollback()

    def __del__(self, _: Any = None) -> None:
        """The worker closes the real connection."""

    def set_autocommit(self, value: bool) -> None:
        if value:
            raise self._refuse("a job's writes commit with the job: remove autocommit, or use a step")

    def set_isolation_level(self, value: psycopg.IsolationLevel | None) -> None:
        if value not in (None, psycopg.IsolationLevel.READ_COMMITTED):
            raise self._refuse("a job's transaction is read committed: remove the isolation level, and lock rows")

    def add_notice_handler(self, callback: Callable[[psycopg.errors.Diagnostic], None]) -> None:
        """SQLAlchemy calls this first. It rolls back whenever a session ends, which would undo the others' writes."""
        if self._is_shared and callback.__module__.startswith("sqlalchemy"):
            raise self._refuse("SQLAlchemy cannot share attempt.db: pass creator=attempt.connect to create_engine")
        super().add_notice_handler(callback)
