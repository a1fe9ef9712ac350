"""Calls of mdm functions. A call is separate from the connection that runs it, so several can share a transaction."""

from __future__ import annotations

import re
from collections import namedtuple
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from itertools import count
from typing import Any, Final, Generic, LiteralString, NamedTuple, TypeVar

import psycopg
from psycopg import abc, errors, generators
from psycopg.adapt import PyFormat, Transformer
from psycopg.pq import ExecStatus, Format
from psycopg.pq.abc import PGresult
from psycopg.rows import namedtuple_row, tuple_row

from jobrunner.errors import LeaseLost

T_co = TypeVar("T_co", covariant=True)
Rows = list[tuple[Any, ...]]

NUMBERS: Final = count()  # of prepared statements
PARAMETER: Final = re.compile(r"%\((\w+)\)s")

# SQLSTATE -> what to do, for errors of the server that have no hint
REMEDIES: Final = {
    "22P05": "remove \\u0000 from the payload: jsonb cannot store it",
    "22P02": "correct the value; in JSON, \\ud800 to \\udfff are valid only in pairs",
    "22003": "use a smaller number",
    "42501": "ask an administrator to grant a role such as mdm_worker",
    "25006": "connect to the primary: this server is read-only",
    "55P03": "another session holds a lock: try again",
    "57014": "raise the statement_timeout of the login or the database",
}


@dataclass(frozen=True, slots=True)
class Call(Generic[T_co]):
    """The SQL of a call, the function that reads its rows, and its parameters."""

    sql: LiteralString
    read: Callable[[Rows], T_co]
    params: Mapping[str, Any] = field(default_factory=dict)
    named: bool = False  # its rows have the names of the columns
    result_format: Format = Format.TEXT  # binary saves formatting and parsing numbers


def function_call(
    function: LiteralString, read: Callable[[Rows], T_co], columns: LiteralString = "", /, **arguments: Any
) -> Call[T_co]:
    """Call a function of schema mdm; the argument `job_id` is its parameter p_job_id.

    `columns` says what to select from a function that returns a table; its rows have them by name.
    """
    sql = _function_sql(function, columns, tuple(arguments))
    return Call(sql, read, arguments, named=bool(columns))


@cache
def _function_sql(function: LiteralString, columns: LiteralString, names: tuple[LiteralString, ...]) -> LiteralString:
    called = f"mdm.{function}({', '.join(f'p_{name} => %({name})s' for name in names)})"
    return f"select {columns} from {called}" if columns else f"select {called}"


class Prepared(NamedTuple):
    """A prepared statement, with the transformer that caches its dumpers and loaders."""

    name: bytes
    transformer: abc.Transformer


def run(conn: psycopg.Connection[Any], call: Call[T_co], prepared: dict[bytes, Prepared]) -> T_co:
    """Run a call in a transaction of its own; `prepared` has the statements that the connection knows.

    Without a cursor: after a pause that takes half of the time.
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
    return load(transformer, call, result)


def run_pipeline(conn: psycopg.Connection[Any], calls: Sequence[Call[Any]]) -> list[PGresult]:
    """Run calls in one round trip without preparing them. Returns their results, or raises the first error.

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
                check(result)
    return results


def _dump(transformer: abc.Transformer, call: Call[Any], names: Sequence[str]) -> Sequence[abc.Buffer | None]:
    return transformer.dump_sequence([call.params[name] for name in names], [PyFormat.TEXT] * len(names))


def load(transformer: abc.Transformer, call: Call[T_co], result: PGresult) -> T_co:
    """Read the result of a call that ran without a cursor."""
    transformer.set_pgresult(result)
    make = _named(tuple(result.fname(i) for i in range(result.nfields))) if call.named else tuple
    try:
        return call.read(transformer.load_rows(0, result.ntuples, make))
    finally:
        transformer.set_pgresult(None)  # the result may be large


@cache
def _numbered(sql: LiteralString) -> tuple[bytes, tuple[str, ...]]:
    """Write a statement as the server has it, with $1 for a parameter; and give the names of these."""
    names = tuple(dict.fromkeys(PARAMETER.findall(sql)))
    return PARAMETER.sub(lambda found: f"${names.index(found[1]) + 1}", sql).encode(), names


@cache
def _named(columns: tuple[bytes, ...]) -> Callable[..., tuple[Any, ...]]:
    """Return what makes a named tuple of a row."""
    return partial(tuple.__new__, namedtuple("Row", [column.decode() for column in columns], rename=True))


def _result(conn: psycopg.Connection[Any]) -> PGresult:
    """Wait for the answer; raises psycopg.Error for an error, which may come after the rows: the commit's."""
    results: list[PGresult] = conn.wait(generators.execute(conn.pgconn))
    for result in results:
        check(result)
    return results[0]


def check(result: PGresult) -> None:
    """Raise psycopg.Error when the result is an error."""
    if result.status not in (ExecStatus.COMMAND_OK, ExecStatus.TUPLES_OK):
        raise errors.error_from_result(result)


def send(conn: psycopg.Connection[Any], call: Call[Any]) -> psycopg.Cursor[tuple[Any, ...]]:
    """Execute the call in the open transaction, or in one of its own if there is none, without reading its rows.

    It does not use conn.cursor(): a handler may have changed the row and cursor factories of the connection.
    """
    cursor = psycopg.Cursor(conn, row_factory=namedtuple_row if call.named else tuple_row)
    return cursor.execute(call.sql, call.params or None, prepare=True)


def read(cursor: psycopg.Cursor[tuple[Any, ...]], call: Call[T_co]) -> T_co:
    """Read the result of a call. A statement that is not a query has no rows."""
    return call.read(cursor.fetchall() if cursor.rownumber is not None else [])


def nothing(rows: Rows) -> None:
    """Read the rows of a call that returns nothing."""


def value(rows: Rows) -> Any:
    """Read the single value that a call returns."""
    return rows[0][0]


def ids(rows: Rows) -> set[int]:
    """Read a setof bigint."""
    return {row[0] for row in rows}


def outcomes(rows: Rows) -> list[tuple[int, str]]:
    """Read the ids of jobs, each with what became of it."""
    return [(job_id, outcome) for job_id, outcome in rows]


def lease_lost(error: psycopg.Error) -> LeaseLost:
    """Turn an error with SQLSTATE MJ001 into LeaseLost."""
    return LeaseLost(error.diag.message_primary or "lease lost", error.diag.message_detail or "unknown")


def first_line(error: BaseException) -> str:
    """Return the first line of an error's message."""
    return next((line.strip() for line in str(error).splitlines() if line.strip()), type(error).__name__)


def explain(error: psycopg.Error, remedies: Mapping[str, str] | None = None) -> str:
    """Return the database's message with a remedy: its own hint, else what `remedies` has for the SQLSTATE."""
    message = error.diag.message_primary or str(error) or type(error).__name__
    remedy = error.diag.message_hint or (REMEDIES | dict(remedies or {})).get(error.sqlstate or "")
    code = f" [{error.sqlstate}]" if error.sqlstate else ""
    return f"{message}{code}: {remedy}" if remedy else f"{message}{code}"
