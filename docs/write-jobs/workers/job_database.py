"""The worker's connections, and the job's transaction, in which a handler's own transactions become savepoints."""

import os
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, cast

import psycopg
from psycopg.rows import namedtuple_row

# The first setting ends a query whose connection is closed, except on a Windows server.
# A commit runs the cursor's query, which fails. So nothing can commit until we have closed that cursor.
SET_UP = """
    do $$ begin set local client_connection_check_interval = '1s'; exception when invalid_parameter_value then end $$;
    set local idle_in_transaction_session_timeout = '15min';
    declare commit_guard cursor with hold for select current_setting('only the worker may commit')"""
# The transaction has one such lock, and each savepoint in which it has written has another.
HAS_WRITTEN = "select count(*) > 1 from pg_locks where pid = pg_backend_pid() and locktype = 'transactionid'"
# A pooler may support neither prepared statements nor session settings.
OPTIONS: dict[str, Any] = {"row_factory": namedtuple_row, "prepare_threshold": None}


def connect(dsn: str = "") -> psycopg.Connection[Any]:
    db = psycopg.connect(dsn or os.environ["JOBRUNNER_DSN"], autocommit=True, **OPTIONS)
    db.isolation_level = psycopg.IsolationLevel.READ_COMMITTED
    return db


def in_turn(method: Callable[..., Any]) -> Any:
    def call(cursor: HandlerCursor, *arguments: Any, **options: Any) -> Any:
        db = cast(JobConnection, cursor.connection)
        db.use(cursor.user)
        try:
            return method(cursor, *arguments, **options)
        finally:
            if db.is_idle():
                raise db.refuse("a query has ended the job's transaction: use attempt.db.transaction() instead")

    return call


class HandlerCursor(psycopg.Cursor[Any]):
    user: SavepointConnection | None = None
    execute = in_turn(psycopg.Cursor.execute)
    executemany = in_turn(psycopg.Cursor.executemany)
    copy = in_turn(psycopg.Cursor.copy)
    stream = in_turn(psycopg.Cursor.stream)


class JobConnection(psycopg.Connection[Any]):
    """A slot's connection. The worker uses `send`, and psycopg's methods are the handler's, so they commit nothing."""

    begin: Callable[[], object]  # the attempt sets these two
    refuse: Callable[[str], Exception]
    owner: SavepointConnection | None = None  # it has the savepoint
    open_blocks = 0
    was_rolled_back = False
    _socket: socket.socket

    @classmethod
    def open(cls) -> JobConnection:
        db = cls.connect(os.environ["JOBRUNNER_DSN"], cursor_factory=HandlerCursor, **OPTIONS)
        psycopg.Connection.set_isolation_level(db, psycopg.IsolationLevel.READ_COMMITTED)
        db._socket = socket.socket(fileno=socket.dup(db.fileno()))
        return db

    def send(self, query: Any, arguments: Any = None) -> psycopg.Cursor[Any]:
        return psycopg.Cursor(self, row_factory=namedtuple_row).execute(query, arguments)

    def is_idle(self) -> bool:
        return self.info.transaction_status == psycopg.pq.TransactionStatus.IDLE

    def interrupt(self) -> None:
        """End the query and the transaction. Unlike closing the connection, this is safe in another thread."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def disconnect(self) -> None:
        self._socket.close()
        super().close()

    def use(self, user: SavepointConnection | None = None) -> None:
        """Prepare for a statement of `user`, or else of this connection."""
        self.begin()
        if self.was_rolled_back:
            raise self.refuse("attempt.db cannot roll back: use its transaction(), or attempt.connect()")
        if self.owner and self.owner.was_rolled_back:
            self.send("rollback to savepoint handler")
            self.release()
        if self.owner and self.owner is not user:
            if self.send(HAS_WRITTEN).fetchone() == (True,):
                raise self.refuse("end each transaction before you use another connection, a step, a wait or return")
            self.release()
        if user and not self.owner:
            self.send("savepoint handler")
            user.was_rolled_back = False
            self.owner = user

    def release(self) -> None:
        self.send("release savepoint handler")
        self.owner = None

    def unlock(self) -> None:
        """Let the worker commit."""
        self.use()
        if self.open_blocks:
            raise self.refuse("end each transaction() before a step or wait")
        self.send("close commit_guard")

    def cursor(self, *arguments: Any, user: SavepointConnection | None = None, **options: Any) -> Any:
        self.use(user)
        cursor = super().cursor(*arguments, **options)
        if isinstance(cursor, HandlerCursor):
            cursor.user = user
        return cursor

    @contextmanager
    def transaction(self, *arguments: Any, **options: Any) -> Iterator[Any]:
        self.use()
        self.open_blocks += 1
        try:
            with super().transaction(*arguments, **options) as block:
                yield block
                self.use()
        finally:
            self.owner = None  # the block's end has ended the savepoints inside it
            self.open_blocks -= 1

    def commit(self) -> None:
        """The writes commit with the step or job."""

    def rollback(self) -> None:
        self.was_rolled_back = True  # refused later, so as not to hide the error that has caused the rollback

    def close(self) -> None:
        """The worker closes the connection."""

    def set_autocommit(self, value: bool) -> None:
        if value:
            raise self.refuse("a job's writes commit with the job: remove autocommit and pool_pre_ping")

    def set_isolation_level(self, value: psycopg.IsolationLevel | None) -> None:
        if value not in (None, psycopg.IsolationLevel.READ_COMMITTED):
            raise self.refuse("a job's transaction is read committed: remove the isolation level, and lock rows")


class SavepointConnection:
    """A DB-API connection whose transactions are savepoints on the job's connection."""

    __slots__ = ("_db", "_get_db", "was_rolled_back")  # so that setting anything else is an error
    autocommit = property(lambda _: False, lambda self, value: self._db.set_autocommit(value))
    isolation_level = property(lambda _: None, lambda self, value: self._db.set_isolation_level(value))
    info = property(lambda self: self._db.info)
    closed = broken = property(lambda self: self._db.closed)

    def __init__(self, get_db: Callable[[], JobConnection]) -> None:
        self._get_db = get_db
        self._db = get_db()
        self.was_rolled_back = False

    def cursor(self, *arguments: Any, **options: Any) -> Any:
        self._db = self._get_db()  # a new one after an outage
        return self._db.cursor(*arguments, user=self, **options)

    def commit(self) -> None:
        if self._db.owner is self and not self.was_rolled_back:
            self._db.release()

    def rollback(self) -> None:
        self.was_rolled_back = True  # sent later, because the garbage collector may call this during a query

    close = rollback

    def add_notice_handler(self, _: object) -> None:
        """SQLAlchemy calls this."""
