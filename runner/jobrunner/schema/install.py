"""Install and upgrade schema mdm, in the same four phases as sql/install.sql.

The preflight checks the database and creates the roles. Each pending migration then runs in its own transaction.
One transaction reloads the repeatable files: functions, views and grants. The cleanup drops what they replaced.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import psycopg

from jobrunner.db.call import explain
from jobrunner.db.queries import bookkeeping
from jobrunner.errors import SchemaError
from jobrunner.schema.files import hashes_of, migration_checksum, migration_files, phase_files
from jobrunner.schema.session import Connection, exclusive_session, open_connection, prepare, run_files

SCHEMA_VERSION: Final = 2  # what mdm.job_schema_version() of this package says
SCHEMA_REVISION: Final = 5  # the lowest mdm.job_schema_revision() that this package works with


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
        prepare(conn)
        run_files(conn, [migration_files()[Path(step_file).stem]])

    return apply


def migrate(dsn: str, *, engine_only: bool = False, no_roles: bool = False) -> MigrationReport:
    """Install or upgrade schema mdm. Safe to repeat, to run beside jobs, and to run from several processes at once.

    `engine_only` leaves out the built-in kinds. `no_roles` installs the engine with the login as its only owner,
    for logins without CREATEROLE; later upgrades remember it.

    Raises ConnectError, UsageError for a connection through a pooler, or SchemaError if the schema is newer than
    this package or a step fails. A failed step is rolled back, and the next call continues there.
    """
    from jobrunner.schema.steps import apply_steps  # runners import this module, and do not need yoyo

    with exclusive_session(dsn) as conn:
        refuse_newer(conn)
        engine_only = _is_engine_only(conn, engine_only or no_roles)
        pending = _pending(conn, engine_only)
        with conn.transaction():
            _preflight(conn, engine_only, no_roles)
        recorded = bookkeeping.migration_checksums(conn)
        unrecorded = [name for name in migration_files(engine_only=engine_only) if name not in recorded]
        if unrecorded:
            apply_steps(dsn, unrecorded)
        changed, files = _load_repeatable(conn, engine_only)
        run_files(conn, phase_files("cleanup", engine_only=engine_only))
        return MigrationReport(pending, changed, files)


def check(dsn: str, *, engine_only: bool | None = None, no_roles: bool = False) -> MigrationReport:
    """Return what `migrate` would do, and change nothing. Works through a pooler.

    By default it checks the parts that are installed. Raises ConnectError or SchemaError, as `migrate` does.
    """
    with open_connection(dsn) as conn, conn.transaction(force_rollback=True):
        bookkeeping.configure(conn, {"lock_timeout": "10s"})
        refuse_newer(conn)
        is_installed = bookkeeping.job_schema_version(conn) is not None
        if engine_only is None:
            engine_only = is_installed and not bookkeeping.has_kinds(conn)
        engine_only = _is_engine_only(conn, engine_only or no_roles)
        hashes = hashes_of(phase_files("repeatable", engine_only=engine_only))
        report = MigrationReport(_pending(conn, engine_only), _changed(conn, hashes), len(hashes))
        if not is_installed:
            prepare(conn)
            _preflight(conn, engine_only, no_roles)
        return report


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
    revision = bookkeeping.job_schema_revision(conn, assumed=SCHEMA_REVISION) or version
    if revision < SCHEMA_REVISION:
        raise SchemaError(f"schema mdm is revision {revision}, older than {SCHEMA_REVISION}: run `jobrunner migrate`")


def _newer(version: int) -> str:
    return f"schema mdm is version {version}, newer than this package ({SCHEMA_VERSION}): upgrade mdm-jobs"


def refuse_newer(conn: Connection) -> None:
    """Raise SchemaError when a later package has been here: an old one must not take its work back."""
    version = bookkeeping.job_schema_version(conn)
    if version is not None and version > SCHEMA_VERSION:
        raise SchemaError(_newer(version))
    revision = bookkeeping.job_schema_revision(conn, assumed=SCHEMA_REVISION)
    if revision is not None and revision > SCHEMA_REVISION:
        raise SchemaError(f"schema mdm is revision {revision}, newer than {SCHEMA_REVISION}: upgrade mdm-jobs")
    unknown = bookkeeping.applied_migrations(conn) - set(migration_files())
    if unknown:
        raise SchemaError(
            f"schema mdm has migrations that this package does not know ({min(unknown)}): upgrade mdm-jobs"
        )


def _is_engine_only(conn: Connection, requested: bool) -> bool:
    """Decide whether to leave out the built-in kinds. Once installed, they must be upgraded with the engine."""
    if requested and bookkeeping.has_kinds(conn):
        raise SchemaError("the built-in kinds are installed: run `jobrunner migrate` without --engine and --no-roles")
    return requested or not bookkeeping.uses_roles(conn)


def _preflight(conn: Connection, engine_only: bool, no_roles: bool) -> None:
    bookkeeping.configure(conn, {"mdm.no_roles": "on" if no_roles else "off"})
    run_files(conn, phase_files("preflight", engine_only=engine_only))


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


def _load_repeatable(conn: Connection, engine_only: bool) -> tuple[tuple[str, ...], int]:
    """Load the repeatable files in one transaction. Return the changed ones and the number of files."""
    paths = phase_files("repeatable", engine_only=engine_only)
    hashes = hashes_of(paths)
    with conn.transaction():
        changed = _changed(conn, hashes)
        run_files(conn, paths)
        bookkeeping.save_loaded_files(conn, hashes)
    return changed, len(hashes)


def _changed(conn: Connection, hashes: dict[str, str]) -> tuple[str, ...]:
    """Return the files that are new, other or gone since they were loaded."""
    before = bookkeeping.loaded_files(conn)
    return tuple(sorted(path for path in hashes.keys() | before.keys() if hashes.get(path) != before.get(path)))
