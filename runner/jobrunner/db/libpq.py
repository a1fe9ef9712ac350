"""Calls libpq through psycopg's internals, where the public API is too slow or cannot do the job.

This is the only module that may use undocumented names of psycopg. They can change in any release, so pyproject.toml
allows only the minor version that the tests run on.
"""

# ruff: noqa: TID251

from __future__ import annotations

import contextlib
import re
import threading
from collections import Counter, namedtuple
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from itertools import count
from time import monotonic, sleep
from typing import Any, Final, LiteralString, NamedTuple, TypeVar
from uuid import uuid4

import psycopg
from psycopg import abc, errors, generators, waiting
from psycopg._queries import PostgresQuery
from psycopg.adapt import PyFormat, Transformer
from psycopg.pq import ExecStatus, PGnotify
from psycopg.pq.abc import PGconn, PGresult

from jobrunner.db.call import Call

T = TypeVar("T")

NUMBERS: Final = count()  # of prepared statements
PARAMETER: Final = re.compile(r"%\((\w+)\)s")
INTEGER_ARRAY: Final = re.compile(r"\{[-0-9,]*\}")
WAKE_SECONDS: Final = 0.05  # how often a wait for statements checks whether to cancel them
CANCEL_SECONDS: Final = 0.2  # the server ignores a request that arrives between two statements, so it is repeated


class _PerThread(threading.local):
    def __init__(self) -> None:
        self.transformer = Transformer()  # it caches dumpers, and has psycopg's global adapters


_per_thread: Final = _PerThread()


class Statement(NamedTuple):
    """A statement whose parameters are already encoded. It belongs to no connection."""

    sql: bytes
    params: Sequence[bytes | None] = ()
    types: tuple[int, ...] = ()
    formats: Sequence[int] | None = None


class Failure(NamedTuple):
    """The first error among several statements."""

    position: int
    error: psycopg.Error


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


def capture(sql: abc.Query, params: abc.Params | None) -> Statement:
    """Encode a statement as `execute` would. Later changes to the parameters do not affect the result."""
    query = PostgresQuery(_per_thread.transformer)
    query.convert(sql, params)
    values = [None if value is None else bytes(value) for value in query.params or ()]  # a buffer is not a copy
    return Statement(query.query, values, query.types, query.formats)


def as_script(sql: abc.Query, params: abc.Params | None) -> bytes:
    """Write a statement and its parameters as plain SQL. PREPARE makes the server resolve types as for `capture`."""
    transformer = _per_thread.transformer
    query = PostgresQuery(transformer)
    query.convert(sql, params)
    name = b"write_" + uuid4().hex.encode()
    types = arguments = b""
    if params is not None and query.types:
        values = query.validate_and_reorder_params(query._parts, params, query._order)
        types = b"(%s)" % b", ".join(map(_type_name, query.types))
        arguments = b"(%s)" % b", ".join(b"null" if each is None else transformer.as_literal(each) for each in values)
    return b"prepare %s%s as %s\n; execute %s%s; deallocate %s;" % (name, types, query.query, name, arguments, name)


def _type_name(oid: int) -> bytes:
    found = psycopg.adapters.types.get(oid) if oid else None
    if found is None:
        return b"unknown"
    return found.regtype.encode() + (b"[]" if oid == found.array_oid else b"")


def run_statements(
    conn: psycopg.Connection[Any], statements: Sequence[Statement], *, prepare: bool, must_cancel: Callable[[], bool]
) -> Failure | None:
    """Run statements in one round trip, up to the first that fails. Raises psycopg.Error if the connection is lost.

    With `prepare`, a statement that repeats is planned once, and all prepared statements of the session are dropped
    first. While `must_cancel` returns True, the server is asked to cancel the running statement.
    """
    cancel_at = 0.0

    def cancel_if_needed() -> None:
        nonlocal cancel_at
        if must_cancel() and monotonic() >= cancel_at:
            CancelRequest(conn).cancel()
            cancel_at = monotonic() + CANCEL_SECONDS

    with conn.lock:
        conn.pgconn.enter_pipeline_mode()
        positions = _queue(conn.pgconn, statements, prepare=prepare)
        conn.pgconn.pipeline_sync()
        failure = conn.wait(_first_failure(conn.pgconn, positions, cancel_if_needed), interval=WAKE_SECONDS)
        conn.pgconn.exit_pipeline_mode()
    return failure


def _queue(pgconn: PGconn, statements: Sequence[Statement], *, prepare: bool) -> list[int]:
    """Put statements into the pipeline. Returns, for each result to come, the position of its statement."""
    positions = []
    uses = Counter((each.sql, each.types) for each in statements) if prepare else {}
    names: dict[tuple[bytes, tuple[int, ...]], bytes] = {}
    if prepare:
        pgconn.send_query_params(b"deallocate all", None)
        positions.append(0)
    for position, (sql, params, types, formats) in enumerate(statements):
        name = names.get((sql, types))
        if name is None and uses.get((sql, types), 1) > 1:
            name = names[sql, types] = b"write_%d" % len(names)
            pgconn.send_prepare(name, sql, types)
            positions.append(position)
        if name is None:
            pgconn.send_query_params(sql, params, types, formats)
        else:
            pgconn.send_query_prepared(name, params, formats)
        positions.append(position)
    return positions


def _first_failure(pgconn: PGconn, positions: list[int], after_wait: Callable[[], None]) -> abc.PQGen[Failure | None]:
    """Send what is queued, and read all results of the pipeline."""
    while pgconn.flush():
        if (yield waiting.Wait.RW) & waiting.Ready.R:
            pgconn.consume_input()
        after_wait()
    failure = None
    for position in (*positions, None):  # the last result answers the Sync
        while pgconn.is_busy():
            if (yield waiting.Wait.R):
                pgconn.consume_input()
            after_wait()
        result = pgconn.get_result()
        if result is None:
            raise psycopg.OperationalError("the connection was lost")
        if result.status == ExecStatus.FATAL_ERROR and failure is None:
            error = errors.error_from_result(result)
            if position is None or error.diag.severity_nonlocalized != "ERROR":  # the server closes the connection
                raise error
            failure = Failure(position, error)
        if position is not None:
            pgconn.get_result()  # None, which ends the results of a statement
    return failure


def run_script(conn: psycopg.Connection[Any], parts: Sequence[str | Call[Any]]) -> bytes | None:
    """Send statements as one message, and return the command status of the last. Parameters must be numbers.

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


def _numbers(params: Mapping[str, Any]) -> Mapping[str, int | str]:
    """Write the parameters as SQL. They must be integers or arrays of integers, which need no escaping."""
    if not all(type(value) is int or INTEGER_ARRAY.fullmatch(str(value)) for value in params.values()):
        raise TypeError(f"only numbers can be written into a script: {params}")
    return {name: value if type(value) is int else f"'{value}'" for name, value in params.items()}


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
