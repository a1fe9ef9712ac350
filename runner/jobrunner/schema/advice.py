"""What to tell a command that finds too little installed, or may not use it. The advice fits this installation.

These functions read only catalogs, so they work for a login without any of our roles.
"""

from dataclasses import dataclass
from typing import Final

from jobrunner.schema.queries import bookkeeping
from jobrunner.schema.session import Connection

# The built-in kinds that the engine lacks. They are named here, so that `enqueue` need not import their handlers.
PLATFORM_KINDS: Final = frozenset(
    ("bulk_import", "email_send", "gin_backfill", "index_sync", "outbox_dispatch", "reindex", "virus_scan")
)
NOT_INSTALLED: Final = "the built-in kinds are not installed"
INSTALL: Final = "run `jobrunner migrate` without --engine"
NEEDS_ROLES: Final = (
    "they need an installation with roles, and this one was made with --no-roles:"
    " see docs/start/installation.md#add-the-built-in-jobs"
)


@dataclass(frozen=True, slots=True)
class NoKinds:
    """Why a database lacks the built-in kinds, and how it gets them."""

    cause: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.cause}: {self.remedy}"

    def advice_for(self, kind: str, if_own: str = "name its module with --handlers") -> str:
        """Advise somebody who has asked for `kind`. An application may use that name for a kind of its own."""
        return f"{self.cause}: if {kind} is a kind of your own, {if_own}; otherwise {self.remedy}"


def why_no_kinds(conn: Connection) -> NoKinds | None:
    """Return why the built-in kinds are missing, or None if they are installed."""
    if bookkeeping.has_kinds(conn):
        return None
    if not bookkeeping.is_installed(conn):
        return NoKinds("mdm jobs is not installed in this database", INSTALL)
    return NoKinds(NOT_INSTALLED, INSTALL if bookkeeping.uses_roles(conn) else NEEDS_ROLES)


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
