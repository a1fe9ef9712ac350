"""Finds the steps whose rows a wait would roll back, because it leaves Django's `atomic` like an exception.

It looks at Django only if the application has imported it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, Final

from jobrunner.client.queries import HAS_WRITTEN

READS: Final = ("select", "savepoint", "release", "rollback", "show", "set")

Depths = Mapping[int, int]  # by the id of a connection, how many blocks are open on it


def open_blocks() -> Depths:
    """Return the blocks of this thread. Those of a test are open before its handler starts, and outlast a wait."""
    return {id(connection): _depth(connection) for connection in _connections()}


class AtomicBlocks:
    """Watches the steps of one run. `outer` are the blocks that were open at its start."""

    def __init__(self, outer: Depths) -> None:
        self._outer = outer
        self._steps: list[tuple[str, Callable[[], bool]]] = []  # each with a test for whether its block is still open

    @contextmanager
    def watching(self, name: str) -> Iterator[None]:
        """Note whether a step's function writes inside a block that the handler has opened."""
        statements: dict[Any, set[bool]] = {
            each: set() for each in _connections() if _depth(each) > self._outer.get(id(each), 0)
        }
        untouched = [each for each in statements if not _has_written(each)]
        with ExitStack() as wrappers:
            for connection, are_reads in statements.items():
                wrappers.enter_context(connection.execute_wrapper(partial(_classify, are_reads)))
            yield
        for connection, are_reads in statements.items():
            if False in are_reads or (are_reads and connection in untouched and _has_written(connection)):
                self._steps.append((name, self._mark_block(connection)))

    def uncommitted_steps(self) -> list[str]:
        return [*dict.fromkeys(name for name, is_open in self._steps if is_open())]

    def _mark_block(self, connection: Any) -> Callable[[], bool]:
        if outer := self._outer.get(id(connection), 0):
            savepoints = connection.savepoint_ids[:outer]
            return lambda: bool(connection.savepoint_ids[:outer] == savepoints)

        def mark() -> None:
            """Django drops this when the transaction ends, either way."""

        connection.on_commit(mark)
        return lambda: any(entry[1] is mark for entry in connection.run_on_commit)


def _connections() -> list[Any]:
    db = sys.modules.get("django.db")
    if db is None or not sys.modules["django.conf"].settings.configured:
        return []
    return list(db.connections.all(initialized_only=True))


def _depth(connection: Any) -> int:
    return 1 + len(connection.savepoint_ids) if connection.in_atomic_block else 0


def _classify(are_reads: set[bool], execute: Callable[..., Any], sql: Any, *arguments: Any) -> Any:
    are_reads.add(str(sql).lstrip("( \n").lower().startswith(READS))
    return execute(sql, *arguments)


def _has_written(connection: Any) -> bool:
    """A SELECT can write too, as one that enqueues a job does. Only the first write of a transaction shows."""
    if connection.vendor != "postgresql" or connection.needs_rollback:
        return False
    with connection.cursor() as cursor:
        cursor.execute(HAS_WRITTEN)
        return bool(cursor.fetchone()[0])
