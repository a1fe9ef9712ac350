"""What a process that a handler has forked may do with the job's connection."""

import os
from typing import Any, Final, NoReturn

import psycopg

from jobrunner.db.connect import JobConnection

FORKED: Final = (
    "ctx.connection() in a forked child process: the job's transaction belongs to the runner's process. Open a "
    "connection in the child with psycopg.connect(), or return the child's results and write them in the handler"
)


def disown(conn: JobConnection) -> None:
    """Let go of an inherited socket without a word to the server, and make each use of the connection say why."""
    with open(os.devnull, "rb") as null:  # libpq will still close the descriptor, so it must not be reused
        os.dup2(null.fileno(), conn.fileno(), inheritable=False)
    conn.on_commit = _refuse
    conn.__dict__["wait"] = _refuse  # every exchange with the server goes through this method


def explain_refused_writes(conn: psycopg.Connection[Any]) -> None:
    """Name the fork as the cause when the child's own, read-only transaction refuses a write."""

    def wait(*arguments: Any, **options: Any) -> Any:
        try:
            return psycopg.Connection.wait(conn, *arguments, **options)
        except psycopg.errors.ReadOnlySqlTransaction:
            _refuse()

    conn.__dict__["wait"] = wait


def _refuse(*arguments: object, **options: object) -> NoReturn:
    raise psycopg.ProgrammingError(FORKED) from None
