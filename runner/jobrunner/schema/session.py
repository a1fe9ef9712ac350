"""The installer's connection: its settings, its lock, and running SQL files on it."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from typing import Any, Final

import psycopg

from jobrunner.db.call import explain
from jobrunner.db.connect import Target, detect, keeps_session
from jobrunner.db.dsn import connect_error
from jobrunner.db.queries import bookkeeping
from jobrunner.errors import SchemaError, UsageError
from jobrunner.schema.files import migration_checksum, migration_files, text_of

Connection = psycopg.Connection[Any]
logger = logging.getLogger(__name__)

SETTINGS: Final = {
    "lock_timeout": "1min",  # the total for one step; see run_with_retries in sql/setup/session.sql
    "statement_timeout": "30min",
    "default_transaction_isolation": "read committed",
}
# Ends the statement of a killed installer, so that the next one need not wait. Servers on Windows refuse it.
OPTIONAL_SETTINGS: Final = {"client_connection_check_interval": "1s"}
REMEDIES: Final = {
    "55P03": "a long transaction holds a lock: it is safe to try again",
    "42501": "log in as the owner of the database, or as a superuser",
    "25006": "connect to the primary, as a login that may write",
}


@contextmanager
def open_connection(dsn: str) -> Iterator[Connection]:
    """Open a connection that also works through a pooler. Database errors become SchemaError, with a remedy."""
    try:
        conn = psycopg.connect(dsn, autocommit=True, prepare_threshold=None, client_encoding="utf8")
    except psycopg.Error as error:
        raise connect_error(error) from error
    with closing(conn):
        try:
            yield conn
        except psycopg.Error as error:
            raise SchemaError(explain(error, REMEDIES)) from error


@contextmanager
def exclusive_session(dsn: str) -> Iterator[Connection]:
    """Open a connection that holds the installer's lock. It must be direct, or go through a session pooler."""
    with open_connection(dsn) as conn:
        target = detect(Target(dsn))
        if target.pooler and not keeps_session(conn, target):
            raise UsageError(
                "changing the schema needs a direct connection or a session pooler, but this one seems to go through a"
                " transaction pooler: use the host and port of PostgreSQL itself, or a session pool with three free"
                " connections"
            )
        try:
            prepare(conn)
            run_check(conn, "setup/lock.sql")
            list_migrations(conn)
            yield conn
        finally:
            # A pooler keeps the session open, and may not reset it: the lock would block every later installer.
            if target.pooler:
                with suppress(psycopg.Error):
                    conn.execute("discard all")


def prepare(conn: Connection) -> None:
    """Apply the installer's settings and create the temporary routines that its files call."""
    bookkeeping.configure(conn, SETTINGS)
    try:
        with conn.transaction():
            bookkeeping.configure(conn, OPTIONAL_SETTINGS)
    except psycopg.errors.InvalidParameterValue as error:
        logger.debug("the server refuses an optional setting: %s", error)
    run_files(conn, ["setup/session.sql"])


def list_migrations(conn: Connection) -> None:
    """Give the session the checksums of this package's migrations, for sql/setup/check_upgrade.sql."""
    checksums = {name: migration_checksum(path) for name, path in migration_files().items()}
    bookkeeping.configure(conn, {"mdm.migrations": json.dumps(checksums)})


def check_upgrade(conn: Connection) -> None:
    """Refuse a newer schema or an edited migration, as the preflight does. Call it in a transaction."""
    run_check(conn, "setup/revision.sql")
    run_check(conn, "setup/check_upgrade.sql")


def run_check(conn: Connection, path: str) -> None:
    """Execute a file that writes nothing. Its errors are meant for the user, so they do not name the file."""
    conn.execute(text_of(path).encode(), prepare=False)


def run_files(conn: Connection, paths: Sequence[str]) -> None:
    """Execute files below sql/. Warnings are logged, and an error names its file."""
    conn.add_notice_handler(_log_warning)
    try:
        for path in paths:
            _run_file(conn, path)
    finally:
        conn.remove_notice_handler(_log_warning)


def _run_file(conn: Connection, path: str) -> None:
    try:
        conn.execute(text_of(path).encode(), prepare=False)
    except psycopg.Error as error:
        raise SchemaError(f"sql/{path}: {explain(error, REMEDIES)}") from error


def _log_warning(notice: psycopg.errors.Diagnostic) -> None:
    if notice.severity_nonlocalized == "WARNING":
        logger.warning("%s. %s", notice.message_primary, notice.message_hint or "")
