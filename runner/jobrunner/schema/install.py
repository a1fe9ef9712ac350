"""Install and upgrade schema mdm, in the same three phases as sql/install.sql.

The preflight checks the database and creates the roles. Each pending migration then runs in its own transaction.
Last, one transaction reloads the repeatable files: functions, views and grants.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from typing import Any, Final, cast

import psycopg
from psycopg.conninfo import conninfo_to_dict

from jobrunner.db.call import explain
from jobrunner.db.dsn import connect_error
from jobrunner.db.queries import bookkeeping
from jobrunner.errors import SchemaError
from jobrunner.schema.files import hashes_of, listed_files, migration_checksum, migration_files, phase_files, text_of

Connection = psycopg.Connection[Any]
logger = logging.getLogger(__name__)

SCHEMA_VERSION: Final = 2  # what mdm.job_schema_version() of this package says
SCHEMA_REVISION: Final = 3  # the lowest mdm.job_schema_revision() that this package works with
LOCK_WAIT_SECONDS: Final = 120  # how long to wait for another migrator
# A migration waits for the users of a table only so long, and holds up what queues behind it no longer. What a killed
# migrator left running ends within a second, so that the next one need not wait for its locks (B90).
SESSION_OPTIONS: Final = (
    "-c lock_timeout=10s -c statement_timeout=30min -c client_connection_check_interval=1s"
    r" -c default_transaction_isolation=read\ committed"
)
REMEDIES: Final = {
    "55P03": "a session keeps the table for more than 10 s: try again, nothing is half done",
    "42501": "log in as a superuser, or as the owner of the database with CREATEROLE",
    "25006": "connect to the primary, as a login that may write",
}


@dataclass(frozen=True, slots=True)
class MigrationReport:
    """What migrate did, or what check found to do."""

    migrations: tuple[str, ...]  # ids of yoyo steps
    changed: tuple[str, ...]  # files that every migrate loads and whose text differs from what was loaded last
    files: int  # files that every migrate loads

    @property
    def current(self) -> bool:
        """True when the database is as this package wants it."""
        return not self.migrations and not self.changed


def apply_migration(step_file: str) -> Callable[[Connection], None]:
    """Return a yoyo step that applies the SQL migration with the same name as `step_file`."""

    def apply(conn: Connection) -> None:
        _run_files(conn, listed_files("setup/session.sql"))
        _run_file(conn, migration_files()[Path(step_file).stem])

    return apply


def migrate(dsn: str, *, engine_only: bool = False) -> MigrationReport:
    """Install or upgrade schema mdm, or its engine alone; harmless when it is current or when several do it at once.

    Raises ConnectError, or SchemaError when the schema is newer than this package or a file fails: then
    nothing of that step is left behind, and the next migrate goes on from there.
    """
    with _session(dsn) as conn:
        if not bookkeeping.take_lock(conn, LOCK_WAIT_SECONDS):
            pids = bookkeeping.lock_holders(conn)
            raise SchemaError(
                f"another migration has run for {LOCK_WAIT_SECONDS} s: wait for it, or end session {pids}"
            )
        _refuse_newer(conn)
        _refuse_half(conn, engine_only)
        with conn.transaction():
            _preflight(conn, engine_only)
        pending = _pending(conn, engine_only)
        recorded = bookkeeping.migration_checksums(conn)
        unrecorded = [name for name in migration_files(engine_only=engine_only) if name not in recorded]
        if unrecorded:
            _steps().apply_steps(dsn, _options(dsn), unrecorded)
        bookkeeping.hand_over_bookkeeping(conn)
        return MigrationReport(pending, *_load_repeatable(conn, engine_only))


def check(dsn: str, *, engine_only: bool | None = None) -> MigrationReport:
    """Return what migrate would do, without doing it; raises as migrate does. None = what is installed."""
    with _session(dsn) as conn:
        if bookkeeping.job_schema_version(conn) is None:
            with conn.transaction(force_rollback=True):
                _preflight(conn, engine_only or False)
        conn.read_only = True
        _refuse_newer(conn)
        if engine_only is None:
            engine_only = bookkeeping.job_schema_version(conn) is not None and not bookkeeping.has_kinds(conn)
        _refuse_half(conn, engine_only)
        hashes = hashes_of(phase_files("repeatable", engine_only=engine_only))
        return MigrationReport(_pending(conn, engine_only), _changed(conn, hashes), len(hashes))


def require_schema(conn: Connection) -> None:
    """Raise SchemaError unless the installed schema is the one that this package speaks to (B93)."""
    try:
        version = bookkeeping.job_schema_version(conn)
    except psycopg.errors.InsufficientPrivilege as error:
        raise SchemaError(explain(error, {"42501": "have an administrator grant a role such as mdm_worker"})) from error
    if version is None:
        raise SchemaError("this database has no schema mdm: run `jobrunner migrate`")
    if version < SCHEMA_VERSION:
        raise SchemaError(f"schema mdm is version {version}, older than {SCHEMA_VERSION}: run `jobrunner migrate`")
    if version > SCHEMA_VERSION:
        raise SchemaError(_newer(version))
    revision = bookkeeping.job_schema_revision(conn) or version
    if revision < SCHEMA_REVISION:
        raise SchemaError(f"schema mdm is revision {revision}, older than {SCHEMA_REVISION}: run `jobrunner migrate`")


def _newer(version: int) -> str:
    return f"schema mdm is version {version}, newer than this package ({SCHEMA_VERSION}): upgrade mdm-jobs"


def _refuse_other_encoding(conn: Connection) -> None:
    """Raise SchemaError before psycopg, which takes texts of SQL_ASCII for bytes, stumbles over something else."""
    encoding = conn.info.parameter_status("server_encoding")
    if encoding != "UTF8":
        raise SchemaError(
            f"database {conn.info.dbname} has encoding {encoding}, mdm jobs needs UTF8: make another with"
            " create database ... encoding 'UTF8' template template0"
        )


def _refuse_newer(conn: Connection) -> None:
    """Raise SchemaError when a later package has been here: an old one must not take its work back."""
    version = bookkeeping.job_schema_version(conn)
    if version is not None and version > SCHEMA_VERSION:
        raise SchemaError(_newer(version))
    revision = bookkeeping.job_schema_revision(conn)
    if revision is not None and revision > SCHEMA_REVISION:
        raise SchemaError(f"schema mdm is revision {revision}, newer than {SCHEMA_REVISION}: upgrade mdm-jobs")
    unknown = bookkeeping.applied_migrations(conn) - set(migration_files())
    if unknown:
        raise SchemaError(
            f"schema mdm has migrations that this package does not know ({min(unknown)}): upgrade mdm-jobs"
        )


def _refuse_half(conn: Connection, engine_only: bool) -> None:
    """Raise SchemaError where the engine alone would be upgraded under kinds that stand on it."""
    if engine_only and bookkeeping.has_kinds(conn):
        raise SchemaError("this database has the kinds too: run `jobrunner migrate` without --engine")


def _preflight(conn: Connection, engine_only: bool) -> None:
    _run_files(conn, listed_files("setup/session.sql"))
    _run_files(conn, phase_files("preflight", engine_only=engine_only))


def _pending(conn: Connection, engine_only: bool) -> tuple[str, ...]:
    """Return the ids of the migrations to apply. Raise SchemaError if an applied one has been edited."""
    paths = migration_files(engine_only=engine_only)
    recorded = bookkeeping.migration_checksums(conn)
    for name, path in paths.items():
        checksum = migration_checksum(path)
        if recorded.get(name, checksum) != checksum:
            raise SchemaError(
                f"migration {name} was edited after it was applied: restore sql/{path}"
                " and put the change in a new migration"
            )
    applied = bookkeeping.applied_migrations(conn)
    return tuple(name for name in paths if name not in applied)


def _steps() -> ModuleType:
    """Load what only a migrator needs: yoyo would take 3 MB of every worker."""
    from jobrunner.schema import steps

    return steps


@contextmanager
def _session(dsn: str) -> Iterator[Connection]:
    """Open the migrator's own connection; what the server refuses becomes one line with a remedy."""
    try:
        conn = psycopg.connect(dsn, autocommit=True, options=_options(dsn))
    except psycopg.Error as error:
        raise connect_error(error) from error
    try:
        _refuse_other_encoding(conn)
        yield conn
    except psycopg.Error as error:
        raise SchemaError(explain(error, REMEDIES)) from error
    finally:
        conn.close()


def _options(dsn: str) -> str:
    """Return the session's settings: those of the DSN, then ours."""
    return f"{conninfo_to_dict(dsn).get('options') or ''} {SESSION_OPTIONS}".strip()


def _load_repeatable(conn: Connection, engine_only: bool) -> tuple[tuple[str, ...], int]:
    """Load the repeatable files in one transaction. Return the changed ones and the number of files."""
    paths = phase_files("repeatable", engine_only=engine_only)
    hashes = hashes_of(paths)
    with conn.transaction():
        changed = _changed(conn, hashes)
        _run_files(conn, paths)
        bookkeeping.save_loaded_files(conn, hashes)
    return changed, len(hashes)


def _changed(conn: Connection, hashes: dict[str, str]) -> tuple[str, ...]:
    """Return the files that are new, other or gone since they were loaded."""
    before = bookkeeping.loaded_files(conn)
    return tuple(sorted(path for path in hashes.keys() | before.keys() if hashes.get(path) != before.get(path)))


def _run_files(conn: Connection, paths: Sequence[str]) -> None:
    for path in paths:
        _run_file(conn, path)


def _run_file(conn: Connection, path: str) -> None:
    """Execute one file of sql/ whole; its warnings go to the log, its error names the file."""

    def tell(diagnostic: psycopg.errors.Diagnostic) -> None:
        if diagnostic.severity_nonlocalized == "WARNING":
            logger.warning("sql/%s: %s (%s)", path, diagnostic.message_primary, diagnostic.message_hint or "")

    conn.add_notice_handler(tell)
    try:
        conn.execute(cast(Any, text_of(path)))
    except psycopg.Error as error:
        raise SchemaError(f"sql/{path}: {explain(error, REMEDIES)}") from error
    finally:
        conn.remove_notice_handler(tell)
