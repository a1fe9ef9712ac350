"""Tells which SQLAlchemy sessions and connections hold a step's writes, and when those commit.

A step has written if it has changed an object that awaits its flush, or if the server's count of writes has grown
during its statements. The server is asked only about a transaction or savepoint that is still open, so a step that
commits by itself costs no query. What this module knows about a session is in `session.info`, so none is kept alive.
"""

import asyncio
import re
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from traceback import walk_stack
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakSet, ref

lazy from sqlalchemy import inspect, util
lazy from sqlalchemy.engine import Dialect
lazy from sqlalchemy.orm import Session
lazy from sqlalchemy.pool import Pool

from jobrunner.execution.workflows.atomic_blocks import Marks, NewMark, Watcher
from jobrunner.integrations.sqlalchemy.connections import (
    count_writes,
    has_written,
    is_autocommit,
    is_untouched,
    report_at_commit,
)
from jobrunner.integrations.sqlalchemy.listeners import listen_to_class
from jobrunner.integrations.sqlalchemy.uncommitted import enclosing, innermost
from jobrunner.integrations.sqlalchemy.version import require_supported

KEY: Final = "jobrunner.steps"  # in the `info` of a session, and among the attributes of its connections
CHECKOUT: Final = "jobrunner.checkout"  # in the `info` of a connection: the number of its latest checkout
CONTROL: Final = re.compile(r"\s*(savepoint|release|rollback|set|show|lock)\b", re.IGNORECASE)  # no query may precede
WRITE: Final = re.compile(r"\s*(insert|update|delete|merge|replace)\b", re.IGNORECASE)

Attribute = tuple[Any, str]  # the state of an object, and a name


class SqlAlchemyWatcher(Watcher):
    """Follows the sessions and connections that the steps of one run use."""

    def __init__(self, marks: Marks, outer: int | None) -> None:
        self.marks = marks
        self._first_checkout = outer or 0

    @staticmethod
    def open_transactions() -> int:
        return next(_checkouts)

    def is_of_test(self, connection: Any) -> bool:
        """Whether a test has held this connection since before the run."""
        return bool(connection.info.get(CHECKOUT, 0) < self._first_checkout)

    @contextmanager
    def watching(self, new_mark: NewMark) -> Iterator[None]:
        with _watching(self) as watch:
            yield
        watch.judge()
        watch.await_commits(new_mark)

    @asynccontextmanager
    async def watching_async(self, new_mark: NewMark) -> AsyncIterator[None]:
        with _watching(self) as watch:
            yield
        await watch.judge_async()
        watch.await_commits(new_mark)

    @staticmethod
    def before_lending() -> None:
        for watch in _watches.get():
            watch.judge()


type Owners = dict[str, SqlAlchemyWatcher]  # by mark


@dataclass(slots=True)
class Use:
    """What a running step has done in a session's transaction."""

    earlier: dict[Attribute, list[Any]]  # what awaited its flush before the step
    counts: dict[Any, int | None] = field(default_factory=dict)  # by connection, before the statements not yet judged
    suspects: set[Any] = field(default_factory=set)  # the connections on which one of those looked like a write
    levels: set[Any] = field(default_factory=set)  # the transaction and the savepoints that hold its writes
    flushes_own: bool = False  # whether the latest flush had any of its changes

    def judge(self, session: Any, level: Any) -> None:
        """Note whether the latest statements have written. If the server cannot tell, their text does."""
        for connection, before in self.counts.items():
            is_open = level not in self.levels and _owner(connection) is session
            if is_open and has_written(connection, before, is_suspect=connection in self.suspects):
                self.levels.add(level)
        self.counts.clear()
        self.suspects.clear()

    def is_bystander(self, session: Any) -> bool:
        """Whether the session is flushing only what the handler has changed before the step, as a read makes it do."""
        return not self.flushes_own and _is_in_flush(session)

    def has_changed_objects(self, session: Any) -> bool:
        try:
            return any(self.earlier.get(key) != value for key, value in _changes(session))
        except Exception:  # values such as arrays cannot be compared
            return True


@dataclass(slots=True)
class Tracked:
    """The steps that have to do with a session's transaction."""

    uses: WeakKeyDictionary[Watch, Use] = field(default_factory=WeakKeyDictionary)
    marks: dict[Any, Owners] = field(default_factory=dict)  # by the transaction or savepoint of their writes
    committed: Any = None  # the transaction or savepoint that is ending with a commit


@dataclass(slots=True)
class PlainUse:
    """What a running step has done in a transaction that no session will end, such as that of `engine.begin()`."""

    has_written: bool = False
    is_judged: bool = True
    before: int | None = None  # the count of writes before the statements that are not yet judged
    is_suspect: bool = False  # whether one of those looked like a write
    at_savepoints: list[bool] = field(default_factory=list)  # `has_written` when the step set its open savepoints

    def note(self, connection: Any, statement: str) -> None:
        """Follow the savepoints too, because the server's count includes the writes that they have undone."""
        control = CONTROL.match(statement)
        match control and control[1].lower():
            case None if not self.has_written:
                if self.is_judged:
                    self.before = 0 if is_untouched(connection) else count_writes(connection)
                    self.is_judged = False
                    self.is_suspect = False
                self.is_suspect |= bool(WRITE.match(statement))
            case "savepoint":
                self.judge(connection)
                self.at_savepoints.append(self.has_written)
            case "release":
                del self.at_savepoints[-1:]
            case "rollback" if self.at_savepoints:
                self.has_written = self.at_savepoints.pop()
                self.is_judged = True

    def judge(self, connection: Any) -> None:
        if not self.is_judged:
            self.has_written = has_written(connection, self.before, is_suspect=self.is_suspect)
            self.is_judged = True


class Watch:
    """Follows one call of a step's function."""

    def __init__(self, watcher: SqlAlchemyWatcher) -> None:
        self._watcher = watcher
        self._sessions: WeakSet[Any] = WeakSet()
        self._plain: WeakKeyDictionary[Any, PlainUse] = WeakKeyDictionary()  # by the transaction of a connection

    def note_plain(self, connection: Any, statement: str) -> None:
        """Call it before a statement that only the connection's own commit makes last."""
        require_supported()
        if not self._watcher.is_of_test(connection):
            self._plain.setdefault(connection.get_transaction(), PlainUse()).note(connection, statement)

    def forget_plain(self, connection: Any) -> None:
        self._plain.pop(connection.get_transaction(), None)

    def plain_uses(self) -> list[tuple[Any, PlainUse]]:
        return [(each.connection, use) for each, use in self._plain.copy().items() if each.is_active]

    def use_of(self, session: Any) -> Use:
        tracked: Tracked = session.info.get(KEY) or session.info.setdefault(KEY, Tracked())
        uses = tracked.uses
        if self not in uses:
            require_supported()
            uses[self] = Use(dict(_changes(session)))
            self._sessions.add(session)
        return uses[self]

    def uses(self) -> list[tuple[Any, Use]]:
        return [(each, self.use_of(each)) for each in list(self._sessions) if each.in_transaction()]

    def judge(self) -> None:
        for _, judge in self._questions():
            judge()

    async def judge_async(self) -> None:
        """Do the same without blocking the event loop."""
        for connection, judge in self._questions():
            await (util.greenlet_spawn(judge) if connection.dialect.is_async else asyncio.to_thread(judge))

    def _questions(self) -> Iterator[tuple[Any, Callable[[], None]]]:
        """Yield the functions that ask the server, each with a connection that it uses."""
        for session, use in self.uses():
            if use.counts:
                yield next(iter(use.counts)), partial(use.judge, session, innermost(session))
        for connection, plain in self.plain_uses():
            if not plain.is_judged:
                yield connection, partial(plain.judge, connection)

    def await_commits(self, new_mark: NewMark) -> None:
        """Make a mark for each transaction or savepoint with the step's writes, and report its commit."""
        for number, (session, use) in enumerate(self.uses()):
            levels = use.levels | {innermost(session)} if use.has_changed_objects(session) else use.levels
            for place, level in enumerate(levels):
                session.info[KEY].marks.setdefault(level, {})[new_mark(f"session {number}.{place}")] = self._watcher
        for number, (connection, plain) in enumerate(self.plain_uses()):
            if plain.has_written:
                report_at_commit(connection, {new_mark(f"connection {number}"): self._watcher}, _report)


_begun: Final[ContextVar[tuple[ref[Any], ...]]] = ContextVar("sessions", default=())  # by this thread or task
_watches: Final[ContextVar[tuple[Watch, ...]]] = ContextVar("watches", default=())  # of the steps around the caller
_checkouts: Final = count(1)


@contextmanager
def _watching(watcher: SqlAlchemyWatcher) -> Iterator[Watch]:
    watch = Watch(watcher)
    for session in _open_sessions():
        watch.use_of(session)
    token = _watches.set((*_watches.get(), watch))
    try:
        yield watch
    finally:
        _watches.reset(token)


def watch_engines() -> None:
    listen_to_class(Pool, "checkout", _on_checkout)
    for name in ("do_execute", "do_executemany", "do_execute_no_params"):
        listen_to_class(Dialect, name, _on_statement)


def watch_sessions() -> None:
    """Call it before a handler runs, because a step must know the sessions that were begun before it."""
    listen_to_class(Session, "after_transaction_create", _on_create)
    listen_to_class(Session, "after_begin", _on_connection)
    listen_to_class(Session, "before_attach", _on_add)
    listen_to_class(Session, "before_flush", _on_flush)
    listen_to_class(Session, "after_flush_postexec", _on_flushed)
    listen_to_class(Session, "after_commit", _on_commit)
    listen_to_class(Session, "after_transaction_end", _on_end)


def note_as_of_test(connection: Any) -> None:
    """Call it for a connection that a test's session has checked out during a run."""
    connection.info[CHECKOUT] = 0


def _on_checkout(driver_connection: Any, record: Any, proxy: Any) -> None:
    record.info[CHECKOUT] = next(_checkouts)


def _on_create(session: Any, transaction: Any) -> None:
    if transaction.parent is None:
        _begun.set((*(ref(each) for each in _open_sessions() if each is not session), ref(session)))
        for watch in _watches.get():
            watch.use_of(session).earlier = {}
    elif transaction.nested:
        for watch in _watches.get():
            watch.use_of(session).judge(session, enclosing(transaction))


def _on_connection(session: Any, transaction: Any, connection: Any) -> None:
    vars(connection)[KEY] = ref(session)  # in a test, sessions share a connection, and the latest is the one at work
    for watch in _watches.get():
        *_, is_new = transaction._connections[connection]
        use = watch.use_of(session)
        if not _has_joined(session, connection):  # an earlier listener may have run a statement
            watch.forget_plain(connection)
        if is_new and transaction.parent is None and not (use.is_bystander(session) or is_autocommit(connection)):
            use.counts[connection] = 0


def _on_add(session: Any, instance: Any) -> None:
    for watch in _watches.get():
        watch.use_of(session)


def _on_statement(cursor: Any, statement: str, *rest: Any) -> None:
    for watch in _watches.get():
        connection = getattr(rest[-1], "root_connection", None)
        if connection is None or not connection.in_transaction():  # as in an engine's first queries
            return
        if is_autocommit(connection):
            return
        session = _owner(connection)
        use = None if session is None else watch.use_of(session)
        if use is not None and use.is_bystander(session):
            continue
        if use is None or _has_joined(session, connection):
            watch.note_plain(connection, statement)
        if use is None or CONTROL.match(statement) or innermost(session) in use.levels:
            continue
        if connection not in use.counts:
            use.counts[connection] = count_writes(connection)
        if WRITE.match(statement):
            use.suspects.add(connection)


def _on_flush(session: Any, *_: object) -> None:
    for watch in _watches.get():
        use = watch.use_of(session)
        use.flushes_own = use.has_changed_objects(session)
        if not use.flushes_own:
            use.judge(session, innermost(session))
        use.earlier = {}


def _on_flushed(session: Any, _: object) -> None:
    tracked = session.info.get(KEY)
    if tracked and tracked.marks and all(map(is_autocommit, _connections(session.get_transaction()))):
        _report({mark: marks for level in [*tracked.marks] for mark, marks in tracked.marks.pop(level).items()})


def _on_commit(session: Any) -> None:
    if tracked := session.info.get(KEY):
        tracked.committed = innermost(session)


def _on_end(session: Any, transaction: Any) -> None:
    tracked = session.info.get(KEY)
    if tracked is None or not (transaction.nested or transaction.parent is None):
        return
    marks = tracked.marks.pop(transaction, {})
    is_committed = tracked.committed is transaction
    if transaction.nested:
        if is_committed:
            tracked.marks.setdefault(enclosing(transaction), {}).update(marks)
        for use in tracked.uses.values():
            if not is_committed:
                use.counts.clear()
                use.suspects.clear()
            elif transaction in use.levels:
                use.levels.add(enclosing(transaction))
            use.levels.discard(transaction)
        return
    del session.info[KEY]
    for mark, watcher in list(marks.items()):
        for connection, own in _connections(transaction).items():
            # The session has joined this connection's transaction, whose owner may yet commit it or roll it back.
            if _outlasts(connection, watcher) if is_committed else own.is_active:
                report_at_commit(connection, {mark: watcher}, _report)
                marks.pop(mark, None)
    if is_committed:
        _report(marks)


def _outlasts(connection: Any, watcher: SqlAlchemyWatcher) -> bool:
    """Whether a session's commit has left its writes uncommitted on this connection."""
    is_open = connection.in_transaction() and not connection.invalidated
    return is_open and not (is_autocommit(connection) or watcher.is_of_test(connection))


def _report(marks: Owners) -> None:
    """An asynchronous session or connection works in a greenlet, from which it can await."""
    greenlet = sys.modules.get("greenlet")
    can_await = greenlet is not None and type(greenlet.getcurrent()).__module__.startswith("sqlalchemy.")
    for watcher in set(marks.values()):
        names = [mark for mark in marks if marks[mark] is watcher]
        with suppress(Exception):  # the commit has succeeded; at worst, a retry asks for a needless repair
            if can_await:
                util.await_only(watcher.marks.commit_async(names))
            else:
                watcher.marks.commit(names)


def _open_sessions() -> list[Any]:
    return [session for each in _begun.get() if (session := each()) is not None and session.in_transaction()]


def _owner(connection: Any) -> Any:
    session = getattr(connection, KEY, lambda: None)()
    return session if session is not None and session.in_transaction() else None


def _connections(transaction: Any) -> dict[Any, Any]:
    """Return the connections of a session's transaction, each with its own transaction."""
    return {connection: own for connection, own, *_ in transaction._connections.values()}


def _has_joined(session: Any, connection: Any) -> bool:
    """Whether the connection was in a transaction before the session, whose commit then does not end that."""
    _, own, may_commit, _ = session.get_transaction()._connections.get(connection, (None,) * 4)
    return not (may_commit and own is connection.get_transaction())


def _changes(session: Any) -> Iterator[tuple[Attribute, list[Any]]]:
    """Yield what the next flush would write. An object that is new or deleted also has an entry without a name."""
    new, deleted = session.new, session.deleted
    yield from (((inspect(each), ""), []) for each in (*new, *deleted))
    for state in map(inspect, (*new, *filter(session.is_modified, session.dirty))):
        for name in state.committed_state:
            value = state.dict.get(name)
            if state.pending or state.attrs[name].history.has_changes():
                yield (state, name), [value.copy() if isinstance(value, list | dict | set) else value]


def _is_in_flush(session: Any) -> bool:
    """Only the stack tells a flush from the bulk methods, which also set `_flushing`, but send no event."""
    frames = (frame for frame, _ in walk_stack(sys._getframe()) if frame.f_code.co_name == "flush")
    return session._flushing and any(frame.f_locals.get("self") is session for frame in frames)
