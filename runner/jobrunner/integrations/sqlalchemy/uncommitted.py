"""Warns when a SQLAlchemy session is closed with jobs in it that were neither committed nor rolled back."""

import sys
from typing import Any, Final, NamedTuple

lazy from sqlalchemy.orm import Session

from jobrunner.errors import UncommittedJobWarning
from jobrunner.integrations.sqlalchemy.listeners import listen_to_instance
from jobrunner.util.call_site import CallSite

INFO_KEY: Final = "jobrunner.uncommitted"
MESSAGE: Final = (
    "the {} here was lost, because its session was closed without a commit:"
    " call session.commit(), or session.rollback() to discard it"
)


class _Enqueue(NamedTuple):
    site: CallSite
    what: str  # such as "job enqueued"
    root: Any  # the connection's outermost transaction


class _Watcher:
    """Follows a session's enqueues through its savepoints, up to the end of its transaction."""

    def __init__(self, session: Any) -> None:
        self.enqueues: dict[Any, set[_Enqueue]] = {}  # by the transaction or savepoint that holds their jobs
        listen_to_instance(session, "after_commit", self._committed)
        listen_to_instance(session, "after_rollback", self._rolled_back)  # close() does not send this event
        listen_to_instance(session, "after_transaction_end", self._ended)

    def _committed(self, session: Any) -> None:
        transaction = innermost(session)
        enqueues = self.enqueues.pop(transaction, set())
        if transaction.nested:
            self.enqueues.setdefault(enclosing(transaction), set()).update(enqueues)

    def _rolled_back(self, session: Any) -> None:
        if session.in_nested_transaction():
            self.enqueues.pop(innermost(session), None)
        else:
            self.enqueues.clear()

    def _ended(self, session: Any, transaction: Any) -> None:
        if transaction.parent is not None:
            return
        # A session that has joined its connection's transaction leaves that open, with the jobs in it.
        has_savepoint = session.join_transaction_mode == "create_savepoint"
        enqueues = set().union(*self.enqueues.values())
        lost = {(each.site, each.what) for each in enqueues if has_savepoint or not each.root.is_active}
        self.enqueues.clear()
        if sys.exception() is None:  # an exception that skips the commit speaks for itself
            for site, what in lost:
                site.warn(MESSAGE.format(what), UncommittedJobWarning)


def expect_commit(transaction: Any, result: Any, site: CallSite, what: str) -> None:
    """Note the write that returned this SQLAlchemy result, if closing its session could lose it."""
    session = _session_of(transaction)
    connection = getattr(result, "connection", None)  # the merged result of a sharded session has none
    if session is None or connection is None or getattr(connection.connection.dbapi_connection, "autocommit", False):
        return
    if INFO_KEY not in session.info:
        session.info[INFO_KEY] = _Watcher(session)
    enqueue = _Enqueue(site, what, connection.get_transaction())
    session.info[INFO_KEY].enqueues.setdefault(innermost(session), set()).add(enqueue)


def expect_no_commit(transaction: Any) -> None:
    """Forget the enqueues so far: a test has looked at them, and is going to discard them."""
    session = _session_of(transaction)
    if session is not None and INFO_KEY in session.info:
        session.info[INFO_KEY].enqueues.clear()


def _session_of(transaction: Any) -> Any:
    """Return the plain Session behind a scoped or asynchronous one, or None for anything else."""
    if "sqlalchemy.orm" not in sys.modules:
        return None
    if hasattr(transaction, "session_factory"):
        transaction = transaction()
    session = getattr(transaction, "sync_session", transaction)
    return session if isinstance(session, Session) else None


def innermost(session: Any) -> Any:
    """Return the savepoint or transaction that takes the session's next write."""
    return session.get_nested_transaction() or session.get_transaction()


def enclosing(savepoint: Any) -> Any:
    """Return the savepoint or transaction around this one. A flush puts a level of its own in between."""
    outer = savepoint.parent
    while outer.parent is not None and not outer.nested:
        outer = outer.parent
    return outer
