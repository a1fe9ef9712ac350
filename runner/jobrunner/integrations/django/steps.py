"""Tells which of Django's `atomic` blocks hold a step's writes, and when those commit."""

import re
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager, nullcontext
from functools import partial
from typing import Any, Final, NamedTuple

lazy from django import db
lazy from django.conf import settings

from jobrunner.client.queries import HAS_WRITTEN
from jobrunner.execution.workflows.atomic_blocks import Marks, NewMark, Watcher

READS: Final = ("select", "savepoint", "release", "rollback", "show", "set")
OUR_WRITES: Final = re.compile(r"\bmdm\.(cancel|change|create|enqueue|put|rename|retry|run|send|set)_")  # in a SELECT
ABORTED: Final = 3  # libpq's PQTRANS_INERROR

Depths = Mapping[int, int]  # by the id of a connection, how many blocks are open on it


class Uncommitted(NamedTuple):
    """A step whose rows in Django's block have not committed."""

    connection: Any
    on_commit: Callable[[], None]
    savepoints: list[str | None]  # that were open when it ran


class DjangoWatcher(Watcher):
    """Follows the blocks that the handler has opened."""

    def __init__(self, marks: Marks, outer: Depths | None) -> None:
        self._marks = marks
        self._outer = outer or {}
        self._steps: dict[str, Uncommitted] = {}  # by mark

    @staticmethod
    def open_transactions() -> Depths:
        return {id(connection): _depth(connection) for connection in _connections()}

    def watching_async(self, new_mark: NewMark) -> AbstractAsyncContextManager[None]:
        return nullcontext()  # Django has no blocks on the event loop

    @contextmanager
    def watching(self, new_mark: NewMark) -> Iterator[None]:
        """Mark a step that writes or calls `on_commit` inside a block that the handler has opened."""
        statements: dict[Any, set[bool]] = {
            each: set() for each in _connections() if _depth(each) > self._outer.get(id(each), 0)
        }
        untouched = [each for each in statements if _has_written(each) is False]
        callbacks = {each: len(each.run_on_commit) for each in statements}
        with ExitStack() as wrappers:
            for connection, are_reads in statements.items():
                wrappers.enter_context(connection.execute_wrapper(partial(_classify, are_reads)))
            yield
        for connection, are_reads in statements.items():
            has_written = _has_written(connection) is not False if connection in untouched else False in are_reads
            if has_written or len(connection.run_on_commit) > callbacks[connection]:
                self._await_commit(new_mark(connection.alias), connection)

    def end_test_run(self) -> None:
        """Leave no callbacks in a test's transaction."""
        self.settle()
        for step in self._steps.copy().values():
            _take_callback(step)

    def _await_commit(self, mark: str, connection: Any) -> None:
        def on_commit() -> None:
            if self._steps.pop(mark, None):
                self._marks.commit([mark])

        self._steps[mark] = Uncommitted(connection, on_commit, list(connection.savepoint_ids))
        connection.on_commit(on_commit, robust=True)
        # It goes first, because Django drops the callbacks after one that raises.
        connection.run_on_commit.insert(0, connection.run_on_commit.pop())

    def settle(self) -> None:
        """In a test's transaction, a block counts as committed if it has ended and Django has kept its callback."""
        for step in self._steps.copy().values():
            outer = self._outer.get(id(step.connection), 0)
            if outer and step.connection.savepoint_ids[:outer] != step.savepoints[:outer] and _take_callback(step):
                step.on_commit()


def _take_callback(step: Uncommitted) -> bool:
    """Remove a step's callback from its connection. Returns False if it was gone, as after a rollback."""
    entries = [each for each in step.connection.run_on_commit if each[1] is step.on_commit]
    for entry in entries:
        step.connection.run_on_commit.remove(entry)
    return bool(entries)


def _connections() -> list[Any]:
    if "django.db" not in sys.modules or not settings.configured:
        return []
    return list(db.connections.all(initialized_only=True))


def _depth(connection: Any) -> int:
    return 1 + len(connection.savepoint_ids) if connection.in_atomic_block else 0


def _classify(are_reads: set[bool], execute: Callable[..., Any], sql: Any, *arguments: Any) -> Any:
    text = str(sql).lstrip("( \n").lower()
    are_reads.add(text.startswith(READS) and not OUR_WRITES.search(text))
    return execute(sql, *arguments)


def _has_written(connection: Any) -> bool | None:
    """Ask the server, or return None if it cannot answer. After the first write, only a statement's text can tell."""
    if connection.vendor != "postgresql" or connection.needs_rollback:
        return None
    if connection.connection.info.transaction_status == ABORTED:
        return None
    with connection.cursor() as cursor:
        cursor.execute(HAS_WRITTEN)
        return bool(cursor.fetchone()[0])
