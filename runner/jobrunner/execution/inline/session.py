"""A job's use of a transaction that is not its own: that of a test, or of the caller of `Kind.run`.

No commit ends the job there, so `END_JOB` does as much of a commit's work as it can.
"""

import json
from collections.abc import Sequence
from contextlib import ExitStack
from functools import cache
from inspect import isawaitable
from typing import Any, LiteralString, cast

import psycopg
from psycopg import errors
from psycopg.pq import TransactionStatus
lazy from asgiref.sync import sync_to_async

from jobrunner.client.default import is_django
from jobrunner.client.transaction import execute, query
from jobrunner.db.connect import JobConnection
from jobrunner.db.libpq import Statement
from jobrunner.execution.attempt import Transaction
from jobrunner.execution.coroutines import running_loop
from jobrunner.execution.inline.queries import END_JOB, NOTE_SESSION, READ_SETTING


class LentConnection(JobConnection):
    """A second handle on a connection, which refuses what a runner's refuses. The owner's handle is not affected."""

    __slots__ = ("is_given_up", "on_commit")  # all else is shared with the owner's handle
    is_given_up: bool

    def close(self) -> None:
        self.is_given_up = True

    def __del__(self, *ignored: object) -> None:
        """Do not warn of an open connection, which is the owner's to close."""


class Loan:
    """A psycopg connection while a handler has it."""

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        self.connection: LentConnection = object.__new__(_lent_class(cast("type", type(connection))))
        self.connection.__dict__ = connection.__dict__
        self.connection.on_commit = None
        self.connection.is_given_up = False
        self._owner = connection
        self._savepoint: ExitStack | None = None
        execute(connection, NOTE_SESSION)
        self._session = json.loads(query(connection, READ_SETTING, "mdm.session", lambda rows: rows[0]))

    @property
    def state(self) -> Transaction:
        status = self.connection.info.transaction_status
        if self.connection.is_given_up or status in (TransactionStatus.ACTIVE, TransactionStatus.UNKNOWN):
            return Transaction.LOST
        return Transaction.ABORTED if status is TransactionStatus.INERROR else Transaction.OPEN

    def begin(self) -> None:
        """Set a savepoint or, in autocommit mode, begin a transaction."""
        self._savepoint = ExitStack()
        self._savepoint.enter_context(self.connection.transaction())

    def commit(self, statements: Sequence[Statement], *, ends_job: bool) -> None:
        """Run the statements and the deferred checks, and keep what has been written since `begin`."""
        try:
            _execute(self.connection, statements, session=self._session, restores=ends_job, raises=True)
        except BaseException as error:
            self._end_savepoint(error)
            raise
        self._end_savepoint(None)

    def commit_early(self) -> None:
        """Serve the handler's own `commit()`."""
        if self._savepoint is None:
            self._owner.commit()
        else:
            self.commit((), ends_job=False)
            self.begin()

    def roll_back(self, *, ends_job: bool) -> None:
        """Undo what has been written since `begin`."""
        self._end_savepoint(psycopg.Rollback())
        if ends_job and self.state is Transaction.OPEN:
            _execute(self.connection, (), session={**self._session, "may_check": False}, restores=True, raises=True)

    def _end_savepoint(self, error: BaseException | None) -> None:
        savepoint, self._savepoint = self._savepoint, None
        if savepoint is not None:
            savepoint.__exit__(None if error is None else type(error), error, None)


@cache
def _lent_class(owners: type) -> type[LentConnection]:
    """Keep the methods of an application's own subclass."""
    return (
        LentConnection if issubclass(LentConnection, owners) else type("LentConnection", (LentConnection, owners), {})
    )


def run_writes(transaction: Any, statements: Sequence[Statement], *, is_job: bool, keep_transaction: bool) -> Any:
    """Run all statements or none, through any driver. Returns an awaitable for an asynchronous one.

    With `is_job`, they are followed by the deferred checks, and the settings are restored.
    With `keep_transaction`, an error does not abort the transaction.
    """
    if is_django(transaction) and running_loop():  # Django refuses a query on the event loop
        return sync_to_async(run_writes)(transaction, statements, is_job=is_job, keep_transaction=keep_transaction)
    session = None if is_job else {"may_check": False}
    answer = _execute(transaction, statements, session=session, restores=is_job, raises=not keep_transaction)

    def check() -> Any:
        return query(transaction, READ_SETTING, "mdm.write_error", _raise_if_any)

    async def check_later() -> None:
        await answer
        await check()

    if not keep_transaction:
        return answer
    return check_later() if isawaitable(answer) else check()


def _execute(transaction: Any, statements: Sequence[Statement], **options: object) -> Any:
    steps = [
        {"sql": sql, "types": types, "values": [None if text is None else text.decode() for text in params]}
        for sql, params, types, _ in statements
    ]
    document = json.dumps({"statements": steps, **options}, ensure_ascii=False)
    block = END_JOB.format(document.encode().hex())
    return execute(transaction, cast("LiteralString", block))  # type: ignore[redundant-cast]


def _raise_if_any(rows: list[str]) -> None:
    """Raise the error that a runner would report."""
    sqlstate, message = rows[0][:5], rows[0][5:]
    if not sqlstate:
        return
    try:
        error_class = errors.lookup(sqlstate)
    except KeyError:  # an application's own code
        error_class = errors.DatabaseError
    raise error_class(message)
