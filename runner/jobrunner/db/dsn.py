"""Finds the database in the options and the environment, and explains why it cannot be reached."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Final
from urllib.parse import parse_qs

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from jobrunner.db.connect_failures import remedy_for
from jobrunner.db.parameters import is_misread_by_libpq, url_dsn
from jobrunner.errors import ConnectError, UsageError

# A URL whose password ends too early: libpq would take the rest of it for the host or port, and name it in its error.
CUT_PASSWORD: Final = re.compile(r"[\w+]+://[^?]*[@/][^?]*@")
URL: Final = re.compile(
    r"postgres(?:ql)?(?P<driver>\+\w+)?://(?P<address>(?:[^@/]*@)?[^?]*)\??(?P<query>.*)", re.DOTALL
)
UNREACHABLE: Final = ("08", "53", "57P")  # SQLSTATEs of a server that is stopping, starting or full
# The variables that name a database. libpq reads the others (PGPASSWORD, PGSSLMODE ...) by itself.
PG_VARIABLES: Final = {
    "PGSERVICE": "service",
    "PGHOST": "host",
    "PGHOSTADDR": "hostaddr",
    "PGPORT": "port",
    "PGDATABASE": "dbname",
    "PGUSER": "user",
}


def resolve_dsn(option: str | None, environ: Mapping[str, str]) -> str:
    """Return the connection string: --dsn, else JOBRUNNER_DSN, else the PG* variables.

    Raises UsageError when there is none or when it cannot be parsed. The message never contains the DSN, which may
    hold a password.
    """
    if option is not None:
        return checked_dsn(option, "--dsn")
    if environ.get("JOBRUNNER_DSN"):
        return checked_dsn(environ["JOBRUNNER_DSN"], "JOBRUNNER_DSN")
    found = {key: environ[name].strip() for name, key in PG_VARIABLES.items() if environ.get(name)}
    if not found:
        raise UsageError("no database given: use --dsn, or set JOBRUNNER_DSN or PGHOST/PGDATABASE")
    return make_conninfo(**found)


def checked_dsn(dsn: str, source: str) -> str:
    """Return a connection string for libpq, given one or the text of a SQLAlchemy URL. Raises UsageError."""
    dsn = dsn.lstrip("\ufeff").strip()
    remedy = "use postgresql://user@host/database or 'host=... dbname=...'"
    if not dsn:
        raise UsageError(f"{source} is empty: {remedy}")
    if CUT_PASSWORD.match(dsn):
        escapes = "in a user name or password, write %40 for @ and %2F for /"
        raise UsageError(f"{source} has more than one @, or one after a /: {escapes}")
    try:
        dsn = _translated(dsn, source)
        conninfo_to_dict(dsn)
    except (psycopg.Error, ValueError):
        raise UsageError(f"{source} is not a connection string: {remedy}") from None
    return dsn


def _translated(dsn: str, source: str) -> str:
    """Translate a SQLAlchemy URL. One that names no driver is left to libpq, if libpq understands it."""
    url = URL.fullmatch(dsn)
    if url is None:
        return dsn
    if not url["driver"] and not is_misread_by_libpq(parse_qs(url["query"])):
        with suppress(psycopg.Error):
            conninfo_to_dict(dsn)
            return dsn
    address = conninfo_to_dict(f"postgresql://{url['address']}")
    query = parse_qs(url["query"].rstrip("&"), strict_parsing=True, errors="strict")
    return url_dsn(address, query, source, may_have_driver_options=bool(url["driver"]))


def is_unreachable(error: psycopg.Error) -> bool:
    """Return whether the connection has failed or was refused, rather than a statement."""
    return error.sqlstate is None or error.sqlstate.startswith(UNREACHABLE)


def connect_error(error: psycopg.Error) -> ConnectError:
    """Turn a failed connection into a ConnectError with the remedy, on one line and without the password."""
    lines = [line.strip() for line in str(error).splitlines() if line.strip()]
    message = lines[-1] if len(lines) > 1 and lines[-1].startswith("connection to") else lines[0]
    message = message.removeprefix("connection failed: ")
    return ConnectError(f"cannot connect: {message}: {remedy_for(message)}")
