"""What the commands share: options, their parsers, and the database session."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, Final
from uuid import UUID

import psycopg
import typer
from psycopg.types.json import set_json_loads

from jobrunner import __version__, logs, schema
from jobrunner.db.call import explain
from jobrunner.db.connect import Target, detect
from jobrunner.db.display_json import load_for_display
from jobrunner.db.dsn import resolve_dsn
from jobrunner.db.session import Session
from jobrunner.durations import parse_duration
from jobrunner.errors import JobrunnerError, UsageError

ID_MAX: Final = 2**63 - 1

Modules = Annotated[
    list[str] | None,
    typer.Option(
        help="Modules that define `jobs = Jobs()` or a HANDLERS dict. Comma-separated or repeated.",
        envvar="JOBRUNNER_HANDLERS",
    ),
]
Dsn = Annotated[
    str | None,
    typer.Option(help="Connection string. Default: JOBRUNNER_DSN, then the PG* variables.", allow_from_autoenv=False),
]
Pooler = Annotated[bool, typer.Option("--pooler", help="Treat --dsn as a transaction pooler.")]
FailOnDead = Annotated[
    bool, typer.Option("--fail-on-dead", help="With --drain: exit with code 1 if any job was dead-lettered.")
]
AsJson = Annotated[bool, typer.Option("--json", help="Print JSON.")]
JobId = Annotated[int, typer.Argument(metavar="ID", min=1, max=ID_MAX, help="Job id.")]
JobIds = Annotated[list[int], typer.Argument(metavar="ID...", min=1, max=ID_MAX, help="Job ids.")]
Reason = Annotated[str | None, typer.Option(help="Reason for the audit log.")]
Actor = Annotated[
    str | None, typer.Option(help="Principal id to record in the audit log. Default: the login's principal.")
]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]


def names(values: list[str] | None, option: str) -> list[str]:
    """Split a,b; raises UsageError for an option without a name in it."""
    found = [name.strip() for value in values or [] for name in value.split(",") if name.strip()]
    if values and not found:
        raise UsageError(f"{option} is empty: leave it out, or give a name")
    return found


def seconds(value: str | float) -> float:
    """Parse an option that takes a duration, or a number of seconds: `typer.Option(parser=seconds)`."""
    try:
        found = float(value)
    except ValueError:
        try:
            found = parse_duration(str(value)).total_seconds()
        except ValueError as error:
            raise typer.BadParameter(str(error)) from None
    if not found >= 0:  # also true for NaN
        raise typer.BadParameter(f"the duration must be zero or more, got {value}")
    return found


def principal(text: str | None) -> UUID | None:
    """Parse the id of a principal; raises UsageError."""
    try:
        return UUID(text) if text is not None else None
    except ValueError:
        raise UsageError(f"{text!r} is not the id of a principal: use a UUID, or leave --actor out") from None


def show_version(wanted: bool) -> None:
    """Print the version and exit."""
    if wanted:
        typer.echo(f"jobrunner {__version__}")
        raise typer.Exit


@contextmanager
def open_session(dsn: str | None, role: str) -> Iterator[Session]:
    """Open a session for one command, and check the schema. A login that lacks `role` is told to ask for it."""
    logs.setup("text", logging.WARNING)
    session = Session(detect(Target(resolve_dsn(dsn, os.environ))), "command")
    try:
        schema.require_schema(session.connection())
        set_json_loads(load_for_display, session.connection())
        yield session
    except psycopg.errors.InsufficientPrivilege as error:
        remedy = f"ask an administrator to grant {role} to this login"
        raise JobrunnerError(explain(error, {"42501": remedy})) from error
    finally:
        session.close()
