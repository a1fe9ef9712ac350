"""What a database has installed, from which `jobs.install` and `jobrunner migrate` choose their options."""

from dataclasses import dataclass

from jobrunner.client.queries import MAY_USE_ROLES
from jobrunner.db.dsn_function import Dsn
from jobrunner.schema.queries import bookkeeping
from jobrunner.schema.session import open_connection


@dataclass(frozen=True, slots=True)
class Installation:
    """The state of a database before a migration."""

    exists: bool
    has_kinds: bool
    may_add_kinds: bool  # a plain `migrate` would add them to the engine
    needs_no_roles: bool  # it is new, and the login can neither create nor use the roles


def find_installation(dsn: Dsn) -> Installation:
    """Look at the database, and change nothing. Raises ConnectError or SchemaError."""
    with open_connection(dsn) as conn:
        exists = bookkeeping.is_installed(conn)
        has_kinds = exists and bookkeeping.has_kinds(conn)
        return Installation(
            exists=exists,
            has_kinds=has_kinds,
            may_add_kinds=exists and not has_kinds and bookkeeping.uses_roles(conn),
            needs_no_roles=not exists and conn.execute(MAY_USE_ROLES).fetchone() != (True,),
        )
