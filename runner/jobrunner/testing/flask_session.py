"""Separates a handler's writes from the test's, in the Flask-SQLAlchemy session that they share."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from jobrunner.client.transaction import driver_connection
from jobrunner.client.uncommitted import warn_of_loss


@contextmanager
def handler_savepoint(has_lent_connection: Callable[[], bool]) -> Iterator[Callable[[bool], None]]:
    """Keep a handler's `db.session.rollback()` from undoing what came before it, such as its own job.

    Yields a function that discards what the handler has not committed, as the end of its application context does in a
    runner. Its argument says whether to warn of lost jobs.
    """
    session = _shared_session()
    if session is None:
        yield lambda warns: None
        return
    if not session.in_transaction():  # it holds neither the job nor a write of the test
        try:
            yield lambda warns: None
        finally:
            session.rollback()
        return
    savepoint = _Savepoint(session, has_lent_connection)
    try:
        with patch.multiple(session, commit=savepoint.commit, rollback=savepoint.roll_back):
            yield savepoint.discard
    except BaseException:
        savepoint.discard(warns=False)
        raise
    savepoint.release()


def _shared_session() -> Any:
    """Return the current application's session, if it can have savepoints."""
    if "flask_sqlalchemy" not in sys.modules or not sys.modules["flask"].has_app_context():
        return None
    db = sys.modules["flask"].current_app.extensions.get("sqlalchemy")
    engines = getattr(db, "engines", {})  # since Flask-SQLAlchemy 3.0
    if None not in engines or any(each.dialect.name != "postgresql" for each in engines.values()):
        return None
    session = db.session() if callable(db.session) else db.session
    if not isinstance(session, sys.modules["sqlalchemy.orm"].Session) or not session.is_active:
        return None
    is_autocommit = session.in_transaction() and getattr(driver_connection(session), "autocommit", False)
    return None if is_autocommit else session


class _Savepoint:
    """Holds what the handler has written since its last commit or rollback.

    Once `ctx.connection()` or `ctx.chunk()` has written into it too, it cannot be discarded.
    """

    def __init__(self, session: Any, has_lent_connection: Callable[[], bool]) -> None:
        self._session = session
        self._has_lent_connection = has_lent_connection
        self._commit_session = session.commit
        self._roll_back_session = session.rollback
        self._begin()

    def commit(self) -> None:
        self.release()
        self._commit_session()
        if not self._has_lent_connection():
            self._begin()

    def roll_back(self) -> None:
        if self._open_levels():
            self._undo()
            self._begin()
        else:
            self._roll_back_session()

    def discard(self, warns: bool) -> None:
        if self._has_lent_connection():
            return
        if warns:
            warn_of_loss(self._session, self._nested)
        self._undo()

    def release(self) -> None:
        for level in self._open_levels():
            self._session.flush()  # if this failed within the commit, it would close the savepoint
            level.commit()

    def _begin(self) -> None:
        self._nested = self._session.begin_nested()
        self._session.connection()  # sends the statement now, before any savepoint of `ctx`

    def _undo(self) -> None:
        for level in self._open_levels():
            level.rollback()

    def _open_levels(self) -> list[Any]:
        """Return the handler's own savepoints and then this one, or nothing if it has ended."""
        levels = []
        level = self._session.get_nested_transaction()
        while level is not None:
            levels.append(level)
            if level is self._nested:
                return levels
            level = level.parent
        return []
