"""Calls libpq through psycopg's internals, where the public API is too slow or cannot do the job.

This is the only module that may use undocumented names of psycopg. They can change in any release, so pyproject.toml
allows only the minor version that the tests run on.
"""

# ruff: noqa: TID251

from __future__ import annotations

import contextlib
import re
from collections import namedtuple
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from itertools import count
from time import sleep
from typing import Any, Final, LiteralString, NamedTuple, TypeVar

import psycopg
from psycopg import abc, errors, generators, waiting
from psycopg.adapt import PyFormat, Transformer
from psycopg.pq import ExecStatus, PGnotify
from psycopg.pq.abc import PGresult

from jobrunner.db.call import Call

T = TypeVar("T")

NUMBERS: Final = count()  # of prepared statements
PARAMETER: Final = re.compile(r"%\((\w+)\)s")


class Prepared(NamedTuple):
    """A prepared statement, with the transformer that caches its dumpers and loaders."""

    name: bytes
    transformer: abc.Transformer


def run_prepared(conn: psycopg.Connection[Any], call: Call[T], prepared: dict[bytes, Prepared]) -> T:
    """Run a call in a transaction of its own. `prepared` has the connection's prepared statements.

    It avoids a cursor, which would double the time of a call on a connection that has been idle.
    """
    statement, names = _numbered(call.sql)
    with conn.lock:
        if statement not in prepared:
            name = b"call_%d" % next(NUMBERS)
            conn.pgconn.send_prepare(name, statement)
            _result(conn)
            prepared[statement] = Prepared(name, Transformer(conn))
        name, transformer = prepared[statement]
        conn.pgconn.send_query_prepared(name, _dump(transformer, call, names), result_format=call.result_format)
        result = _result(conn)
    return _load(transformer, call, result)


def run_pipeline(conn: psycopg.Connection[Any], calls: Sequence[Call[Any]], wanted: Call[T]) -> tuple[T, bytes | None]:
    """Run calls in one round trip without preparing them, and raise the first error.

    Returns the value of `wanted`, which is one of the calls, and the command status of the last.

    It avoids conn.pipeline(), which sends a Flush after its final Sync. If that reaches PgBouncer after the server's
    answer, the idle client is given a server connection and keeps it until its next statement.
    """
    transformer = Transformer(conn)
    queries = []
    for call in calls:
        statement, names = _numbered(call.sql)
        queries.append((statement, _dump(transformer, call, names), call.result_format))
    results: list[PGresult] = []
    with conn.lock:
        conn.pgconn.enter_pipeline_mode()
        for statement, values, result_format in queries:
            conn.pgconn.send_query_params(statement, values, result_format=result_format)
        conn.pgconn.pipeline_sync()
        try:
            for _ in calls:
                results += conn.wait(generators.execute(conn.pgconn))
            conn.wait(generators.fetch_many(conn.pgconn))  # the answer to the Sync
            conn.pgconn.exit_pipeline_mode()
        finally:  # if the server closed the connection, its error says why
            for result in results:
                _check(result)
    return _load(transformer, wanted, results[calls.index(wanted)]), results[-1].command_status


def run_script(conn: psycopg.Connection[Any], parts: Sequence[str | Call[Any]]) -> bytes | None:
    """Send statements as one message, and return the command status of the last. Parameters must be integers.

    A cursor would cost each job with a transaction 0.2 ms more.
    """
    texts = [part if isinstance(part, str) else part.sql % _numbers(part.params) for part in parts]
    with conn.lock:  # a thread that the handler left behind may be using the connection
        result = conn.pgconn.exec_("; ".join(texts).encode())
    _check(result)
    return result.command_status


def collect_notifications(conn: psycopg.Connection[Any], received: list[PGnotify]) -> None:
    """From now on, append the notifications that arrive during a statement to `received`."""
    conn.pgconn.notify_handler = received.append


def poll_notifications(conn: psycopg.Connection[Any]) -> list[PGnotify]:
    """Return the notifications that have arrived since the last statement, without waiting."""
    conn.pgconn.consume_input()
    return list(iter(conn.pgconn.notifies, None))


def _numbers(params: Mapping[str, Any]) -> Mapping[str, int]:
    """Check that all parameters are integers, which can be written into SQL as they are."""
    if not all(type(value) is int for value in params.values()):
        raise TypeError(f"only numbers can be written into a script: {params}")
    return params


def _dump(transformer: abc.Transformer, call: Call[Any], names: Sequence[str]) -> Sequence[abc.Buffer | None]:
    return transformer.dump_sequence([call.params[name] for name in names], [PyFormat.TEXT] * len(names))


def _load(transformer: abc.Transformer, call: Call[T], result: PGresult) -> T:
    """Read the result of a call that ran without a cursor."""
    transformer.set_pgresult(result)
    make = _named(tuple(result.fname(i) for i in range(result.nfields))) if call.named else tuple
    try:
        return call.read(transformer.load_rows(0, result.ntuples, make))
    finally:
        transformer.set_pgresult(None)  # the result may be large


@cache
def _numbered(sql: LiteralString) -> tuple[bytes, tuple[str, ...]]:
    """Replace named parameters with $1, $2 and so on. Returns the statement, and the names in that order."""
    names = tuple(dict.fromkeys(PARAMETER.findall(sql)))
    return PARAMETER.sub(lambda found: f"${names.index(found[1]) + 1}", sql).encode(), names


@cache
def _named(columns: tuple[bytes, ...]) -> Callable[..., tuple[Any, ...]]:
    """Return a factory of named tuples with these fields."""
    return partial(tuple.__new__, namedtuple("Row", [column.decode() for column in columns], rename=True))


def _result(conn: psycopg.Connection[Any]) -> PGresult:
    """Wait for the result. Raises psycopg.Error, also if the commit fails after the rows have arrived."""
    results: list[PGresult] = conn.wait(generators.execute(conn.pgconn))
    for result in results:
        _check(result)
    return results[0]


def _check(result: PGresult) -> None:
    """Raise psycopg.Error when the result is an error."""
    if result.status not in (ExecStatus.COMMAND_OK, ExecStatus.TUPLES_OK):
        raise errors.error_from_result(result)


class CancelRequest:
    """Cancels the statement that was running on a severed connection; otherwise it would go on and hold its locks."""

    # Create it before severing: psycopg cannot cancel on a connection that its owner has closed.

    def __init__(self, conn: psycopg.Connection[Any]) -> None:
        self._request = conn.pgconn.cancel_conn() if psycopg.capabilities.has_cancel_safe() else None
        self._legacy = conn.pgconn.get_cancel() if self._request is None else None

    def cancel(self, timeout_seconds: float = 1.0) -> None:
        """Ask the server to stop the statement, and give up if the server cannot be reached."""
        with contextlib.suppress(psycopg.Error):
            if self._legacy is not None:
                self._legacy.cancel()
            elif self._request is not None:
                self._request.start()
                waiting.wait_conn(generators.cancel(self._request), interval=0.1, timeout=timeout_seconds)
                self._request.reset()

    def cancel_twice(self) -> None:
        """Cancel, and again a second later: a statement may have been on its way when the first request came."""
        self.cancel()
        sleep(1.0)
        self.cancel()
