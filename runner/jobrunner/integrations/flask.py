"""Flask in tests: gives a handler a Flask-SQLAlchemy session of its own, on the connections of the test's session."""

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from traceback import walk_stack
from typing import Any, Final, Protocol
from unittest.mock import patch

lazy import flask
lazy from flask.ctx import AppContext
lazy from sqlalchemy import event
lazy from sqlalchemy.orm import scoped_session

from jobrunner.client.transaction import driver_connection
from jobrunner.execution.outcome import Outcome, Verdict
from jobrunner.integrations.sqlalchemy.steps import note_as_of_test
from jobrunner.integrations.sqlalchemy.uncommitted import expect_no_commit
from jobrunner.integrations.sqlalchemy.version import require_supported

SESSION_MODULE: Final = "sqlalchemy.orm.session"


class Call(Protocol):
    """One call of a handler in a test."""

    outcome: Outcome

    @property
    def caller(self) -> Any: ...

    def has_lent_connection(self) -> bool: ...


def is_app_context(value: object) -> bool:
    """Flask's context variable is private, so go by its value. `isinstance` would evaluate others' lazy objects."""
    return "flask.ctx" in sys.modules and issubclass(type(value), AppContext)


@contextmanager
def flask_sessions(
    call: Call, transaction: Any, *, is_eager: bool
) -> Iterator[Callable[[], AbstractContextManager[None]]]:
    """Surround a call and the end of its jobs. Yields a function whose context manager surrounds the handler."""
    scoped = _scoped_session()
    if scoped is None:
        yield nullcontext
        return
    require_supported()
    sessions = _Sessions(scoped, call, transaction, is_eager=is_eager)
    call.caller.provide_transaction = sessions.transaction_for_ctx
    try:
        yield sessions.for_handler
    except Exception:
        with suppress(Exception):  # the handler's error is the one to report
            sessions.publish_writes()
        raise
    sessions.publish_writes()


def _scoped_session() -> Any:
    """Return `db.session` of the current application, or None."""
    if "flask_sqlalchemy" not in sys.modules or not flask.has_app_context():
        return None
    scoped = getattr(flask.current_app.extensions.get("sqlalchemy"), "session", None)
    return scoped if isinstance(scoped, scoped_session) else None


def _is_serving_request() -> bool:
    """A request context does not show that: tests push one themselves, and pytest-flask does so for every test."""
    return any(frame.f_code.co_name == "full_dispatch_request" for frame, _ in walk_stack(sys._getframe()))


def _is_in_listener(session: Any) -> bool:
    """Only the stack shows that: during `before_commit`, the state of a session is the usual one."""
    return any(
        frame.f_locals.get("self") in (session, session.get_transaction())
        for frame, _ in walk_stack(sys._getframe())
        if frame.f_globals.get("__name__") == SESSION_MODULE
    )


class _Sessions:
    """The test's session and the handler's, whose transactions are savepoints in the test's transaction.

    The application context stays the test's: the end of a second one would tear down what the test keeps in `g`.
    """

    def __init__(self, scoped: Any, call: Call, transaction: Any, *, is_eager: bool) -> None:
        self._is_eager = is_eager
        self._scoped = scoped
        self._call = call
        self._test = scoped()
        self._transaction = self._test if transaction is scoped else transaction
        self._shares = self._test.in_transaction() and self._test.is_active
        self._may_commit = self._shares and not self._commits_by_itself()
        self._shared: set[Any] = set()  # connections
        self._patches = ExitStack()
        self._has_used_database = False
        self._has_committed = False

    @contextmanager
    def for_handler(self) -> Iterator[None]:
        """Replace `db.session`, and afterwards discard what the handler has not committed, as a runner does."""
        own = self._new_session()
        with self._patches, self._as_current(own):
            try:
                yield
            finally:
                if self._call.outcome.verdict is not Verdict.DONE:
                    expect_no_commit(own)
                for connection in self._shared:
                    self._skip_beside_ctx(connection, "_rollback_to_savepoint_impl")
                self._scoped.remove()

    def transaction_for_ctx(self) -> Any:
        self._flush_at_first_use()
        return self._transaction

    def publish_writes(self) -> None:
        """Let the test's objects, and later requests, see what the handler has committed."""
        if self._test._flushing or not self._test.is_active:
            return
        if self._has_committed and self._may_commit:
            self._test.commit()
        if self._has_used_database:
            self._test.flush()
            self._test.expire_all()

    def _new_session(self) -> Any:
        own = self._scoped.session_factory()
        own.join_transaction_mode = "create_savepoint"
        get_bind = own.get_bind

        def get_shared_bind(*args: Any, **kwargs: Any) -> Any:
            bind = get_bind(*args, **kwargs)
            is_for_session = sys._getframe(1).f_globals.get("__name__") == SESSION_MODULE  # others expect the engine
            return self._share(bind) if is_for_session else bind

        own.get_bind = get_shared_bind
        event.listen(own, "after_commit", self._pass_on_commit)
        return own

    def _commits_by_itself(self) -> bool:
        """Return whether the caller is in the middle of work that a commit would break, or keep from rolling back."""
        test = self._test
        if _is_in_listener(test) or test.in_nested_transaction() or test._trans_context_manager is not None:
            return True
        if self._transaction is test:
            return self._is_eager and _is_serving_request()
        held = [driver_connection(connection) for connection, *_ in test.get_transaction()._connections.values()]
        return driver_connection(self._transaction) in held  # a commit would return it to the pool

    def _share(self, bind: Any) -> Any:
        """Return the test's connection to this engine, if it has a transaction to share."""
        self._flush_at_first_use()
        if not self._shares:
            return bind
        connection = self._test.connection(bind_arguments={"bind": bind})
        if getattr(driver_connection(connection), "autocommit", False) is True:
            return bind
        if connection not in self._shared:
            self._shared.add(connection)
            note_as_of_test(connection)
            self._skip_beside_ctx(connection, "_release_savepoint_impl")
        return connection

    def _flush_at_first_use(self) -> None:
        """A handler that needs no database leaves `session.new` as the application's listeners expect it."""
        if self._has_used_database:
            return
        self._has_used_database = True
        if self._shares and not self._test._flushing:
            with self._as_current(self._test):
                self._test.flush()

    def _skip_beside_ctx(self, connection: Any, method: str) -> None:
        """Leave savepoints open once `ctx` has the connection too: ending one would end its savepoints and writes."""
        end = getattr(connection, method)

        def end_unless_lent(name: str) -> None:
            if not self._call.has_lent_connection():
                end(name)

        self._patches.enter_context(patch.object(connection, method, end_unless_lent))

    def _pass_on_commit(self, own: Any) -> None:
        """Commit at once, or the handler's other connections would miss its rows, and wait for their locks."""
        if own.in_nested_transaction():
            return
        self._has_committed = True
        if self._may_commit and not self._call.has_lent_connection():
            with self._as_current(self._test):
                self._test.commit()

    @contextmanager
    def _as_current(self, session: Any) -> Iterator[None]:
        previous = self._scoped()
        self._scoped.registry.set(session)
        try:
            yield
        finally:
            self._scoped.registry.set(previous)
