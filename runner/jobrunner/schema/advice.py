"""What to tell a command that finds too little installed, or may not use it. The advice fits this installation.

These functions read only catalogs, so they work for a login without any of our roles.
"""

from __future__ import annotations

from typing import Final

from jobrunner.db.queries import bookkeeping
from jobrunner.schema.session import Connection

# The built-in kinds that the engine lacks. They are named here, so that `enqueue` need not import their handlers.
PLATFORM_KINDS: Final = frozenset(
    ("bulk_import", "email_send", "gin_backfill", "index_sync", "outbox_dispatch", "reindex", "virus_scan")
)
NO_KINDS: Final = "the built-in kinds are not installed"


def why_no_kinds(conn: Connection, kind: str | None = None) -> str | None:
    """Say how to get the built-in kinds, or return None if they are installed.

    `kind` is the one that was asked for by name, which an application may also use for a kind of its own.
    """
    if bookkeeping.has_functions_of_kinds(conn):
        return None
    own = f"if {kind} is a kind of your own, name its module with --handlers; otherwise " if kind else ""
    if not bookkeeping.uses_roles(conn):
        return (
            f"{NO_KINDS}: {own}they need an installation with roles, and this one was made with --no-roles:"
            " see docs/start/installation.md#add-the-built-in-jobs"
        )
    cause = NO_KINDS if bookkeeping.is_installed(conn) else "this database has no schema mdm"
    return f"{cause}: {own}run `jobrunner migrate` without --engine"


def upgrade_advice(conn: Connection) -> str:
    """Name the command that upgrades what is installed, without adding the built-in kinds."""
    return "run `jobrunner migrate`" if bookkeeping.has_kinds(conn) else "run `jobrunner migrate --engine`"


def grant_advice(conn: Connection, role: str) -> str:
    """Say how this login gets the privileges of `role`."""
    if bookkeeping.uses_roles(conn):
        return f"ask an administrator to grant {role} to this login"
    return (
        "this schema was installed without roles, so use the login that installed it:"
        " see docs/explanation/roles.md#without-roles"
    )
