"""The database calls of index_sync and gin_backfill: on the job's connection, and on the one that runs the DDL.

Those that take a job raise SQLSTATE MJ001 when the lease is lost, MJ005 for a bad payload.
"""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.rows import args_row, scalar_row

from jobrunner.model.job import Job

type Connection = psycopg.Connection[Any]

CANCEL_SECONDS: Final = 5.0


class IndexStep(NamedTuple):
    """A statement to run alone, in autocommit; a build may take hours and can be ended early."""

    statement: str
    is_build: bool


def sync_index(conn: Connection, job: Job) -> list[IndexStep]:
    """Return the statements to run next; none when the index is as wanted, and recorded. 55P03 for a locked row."""
    cursor = conn.cursor(row_factory=args_row(IndexStep)).execute(
        "select statement, is_build from mdm.sync_index(%s, %s)", (job.id, job.lease_no)
    )
    return cursor.fetchall()


def wants_index(conn: Connection, job: Job, statement: str) -> bool:
    """Return whether the index of a running build is still wanted."""
    [is_wanted] = conn.cursor(row_factory=scalar_row).execute(
        "select mdm.wants_index(%s, %s, %s)", (job.id, job.lease_no, statement)
    )
    return bool(is_wanted)


def fail_index(conn: Connection, job: Job, error: str) -> None:
    """Record why a build failed; the last attempt sets index_status to failed. 55P03 for a locked row."""
    conn.execute("select mdm.fail_index(%s, %s, %s)", (job.id, job.lease_no, error))


def blocking_pids(conn: Connection, pid: int) -> list[int]:
    """Return the backends for which this one is waiting; 0 stands for a prepared transaction."""
    [pids] = conn.cursor(row_factory=scalar_row).execute("select pg_blocking_pids(%s)", (pid,))
    return sorted(set(pids))


def backend_pid(conn: Connection) -> int:
    """Return the pid of the backend that answers. A pooler reports another one when a client connects."""
    [pid] = conn.cursor(row_factory=scalar_row).execute("select pg_backend_pid()")
    return int(pid)


def limit_session(conn: Connection, *, lock_timeout_seconds: float, statement_timeout_seconds: float) -> int:
    """Set what the DDL depends on, whatever the role or the database says. Returns the backend's pid."""
    [pid] = conn.cursor(row_factory=scalar_row).execute(
        """select pg_backend_pid(), set_config('lock_timeout', %s, false), set_config('statement_timeout', %s, false),
             set_config('standard_conforming_strings', 'on', false),
             set_config('default_transaction_isolation', 'read committed', false)""",
        (_milliseconds(lock_timeout_seconds), _milliseconds(statement_timeout_seconds)),
    )
    return int(pid)


def reset_session(conn: Connection) -> None:
    """Undo `limit_session`. Poolers keep standard_conforming_strings for each client."""
    conn.execute("reset lock_timeout; reset statement_timeout; reset default_transaction_isolation")


def lock_index_builds(conn: Connection) -> bool:
    """Take the lock of index builds for the session; False when another session has it. MJ007 without the rights."""
    [has_lock] = conn.cursor(row_factory=scalar_row).execute("select mdm.lock_index_builds()")
    return bool(has_lock)


def lock_index_builds_in_transaction(conn: Connection) -> bool:
    """Begin a transaction, and move the lock from the session to it, so that it ends however the client does.

    The transaction keeps no snapshot, for which the build would wait, and no lock on a table.
    """
    conn.execute(
        """begin isolation level read committed;
           select set_config(s.name, '0', true)
           from pg_catalog.pg_settings s
           where s.name in ('idle_in_transaction_session_timeout', 'transaction_timeout');
           savepoint locking"""
    )
    has_lock = lock_index_builds(conn)
    conn.execute(
        """rollback to savepoint locking;
           select pg_try_advisory_xact_lock(l.classid::int, l.objid::int)
           from pg_catalog.pg_locks l
           where l.locktype = 'advisory' and l.objsubid = 2 and l.pid = pg_backend_pid();
           select pg_advisory_unlock_all()"""
    )
    return has_lock


def unlock_index_builds(conn: Connection) -> None:
    """Release the lock now. The server notices a closed connection a moment later, and the next build would wait."""
    conn.execute("select pg_advisory_unlock_all()")


def run_watched(conn: Connection, statement: str, watch: Callable[[], None], every_seconds: float) -> None:
    """Run one statement, and call `watch` while it runs. An error of `watch` cancels the statement and is raised."""
    with ThreadPoolExecutor(1, thread_name_prefix="ddl") as pool:
        future = pool.submit(conn.execute, statement.encode())
        try:
            while not wait([future], every_seconds).done:
                watch()
        except BaseException:
            _cancel(conn, future)
            raise
        future.result()


def _cancel(conn: Connection, future: Future[Any]) -> None:
    """Ask the server to stop until it has stopped. If the server is gone, the keepalives end the connection."""
    while not future.done():
        with suppress(psycopg.Error):
            conn.cancel_safe(timeout=CANCEL_SECONDS)
        wait([future], CANCEL_SECONDS)


def _milliseconds(seconds: float) -> str:
    return str(max(1, min(int(seconds * 1000), 2_147_483_647)))
