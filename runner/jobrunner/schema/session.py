"""The installer's connection: its settings, its lock, and running SQL files on it."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any, Final

import psycopg

from jobrunner.db.call import explain
from jobrunner.db.connect import Target, detect
from jobrunner.db.dsn import connect_error
from jobrunner.db.queries import bookkeeping
from jobrunner.errors import SchemaError, UsageError
from jobrunner.schema.files import listed_files, text_of

Connection = psycopg.Connection[Any]
logger = logging.getLogger(__name__)

LOCK_WAIT_SECONDS: Final = 120  # how long to wait for another installer
SETTINGS: Final = {
    "lock_timeout": "1min",  # the total for one step; see sql/setup/session/locks.sql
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
        _refuse_other_encoding(conn)
        try:
            yield conn
        except psycopg.Error as error:
            raise SchemaError(explain(error, REMEDIES)) from error


@contextmanager
def exclusive_session(dsn: str) -> Iterator[Connection]:
    """Open a direct connection that holds the installer's lock."""
    with open_connection(dsn) as conn:
        if detect(Target(dsn)).pooler:
            raise UsageError(
                "changing the schema needs a direct connection, but this one goes through a pooler:"
                " use the host and port of PostgreSQL itself"
            )
        prepare(conn)
        if not bookkeeping.take_lock(conn, LOCK_WAIT_SECONDS):
            pids = bookkeeping.lock_holders(conn)
            raise SchemaError(
                f"another migration has run for {LOCK_WAIT_SECONDS} s: wait for it, or end session {pids}"
            )
        yield conn


def prepare(conn: Connection) -> None:
    """Apply the installer's settings and create the temporary routines that its files call."""
    bookkeeping.configure(conn, SETTINGS)
    try:
        with conn.transaction():
            bookkeeping.configure(conn, OPTIONAL_SETTINGS)
    except psycopg.errors.InvalidParameterValue as error:
        logger.debug("the server refuses an optional setting: %s", error)
    run_files(conn, listed_files("setup/session.sql"))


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


def _refuse_other_encoding(conn: Connection) -> None:
    encoding = conn.info.parameter_status("server_encoding")
    if encoding != "UTF8":
        raise SchemaError(
            f"database {conn.info.dbname} has encoding {encoding}, mdm jobs needs UTF8: create another with"
            " create database ... encoding 'UTF8' template template0"
        )
