"""The subcommands migrate, enqueue, status, kinds, and what all subcommands share."""

from __future__ import annotations

import json
import logging
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import Annotated, Final, NoReturn

import psycopg
import typer

from jobrunner import __version__, logs, registration, schema
from jobrunner.cli import registry
from jobrunner.cli.handlers import load_handlers
from jobrunner.cli.output import say, show, show_json
from jobrunner.cli.tenants import tenant_ids
from jobrunner.db.call import explain
from jobrunner.db.connect import Target, detect
from jobrunner.db.dsn import resolve_dsn
from jobrunner.db.queries.operator import job_health
from jobrunner.db.queries.process import job_kind_settings
from jobrunner.db.queries.producer import enqueue_job, job_counts, kind_states
from jobrunner.db.session import Session
from jobrunner.durations import parse_duration
from jobrunner.errors import JobrunnerError, UsageError
from jobrunner.words import instant

INT_MAX: Final = 2**31 - 1
PAYLOAD_BYTES: Final = 32 << 20  # of text; the database's own limit is on the stored form
COUNTED: Final = 10_000  # nobody needs to know a backlog to the last job

OnConflict = StrEnum("OnConflict", ["IGNORE", "UPDATE"])

Modules = Annotated[
    list[str] | None,
    typer.Option(
        help="Module with handlers (`jobs = Jobs()`, or a dict HANDLERS), as a,b or repeated.",
        envvar="JOBRUNNER_HANDLERS",
    ),
]
Dsn = Annotated[
    str | None,
    typer.Option(help="Connection string. Default: JOBRUNNER_DSN, then the PG* variables.", allow_from_autoenv=False),
]
Pooler = Annotated[bool, typer.Option("--pooler", help="--dsn leads to a transaction pooler.")]
FailOnDead = Annotated[bool, typer.Option("--fail-on-dead", help="With --drain: exit with code 1 if a job has died.")]
AsJson = Annotated[bool, typer.Option("--json", help="Print JSON.")]


def enqueue(
    kind: str,
    payload: Annotated[str, typer.Option(help="JSON object; @FILE reads a file, - reads stdin.")] = "{}",
    tenant: Annotated[
        str | None, typer.Option(help="Name or id of the tenant. Default: a job of the platform.")
    ] = None,
    key: Annotated[str | None, typer.Option(help="Idempotency key.")] = None,
    on_conflict: Annotated[OnConflict, typer.Option(help="What to do if the key exists.")] = OnConflict.IGNORE,
    priority: Annotated[int | None, typer.Option(min=-INT_MAX - 1, max=INT_MAX, help="Lower goes first.")] = None,
    at: Annotated[str | None, typer.Option(help="Earliest start: 2h (from now), or ISO 8601 with an offset.")] = None,
    max_attempts: Annotated[int | None, typer.Option(min=1, max=INT_MAX, help="Number of attempts.")] = None,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Enqueue a job and print its id."""
    call = partial(
        enqueue_job,
        job_kind=kind,
        payload=payload_text(payload),
        idempotency_key=key,
        on_conflict=on_conflict.value,
        priority=priority,
        available_at=instant(at) if at is not None else None,
        max_attempts=max_attempts,
    )
    with open_session(dsn, "mdm_producer") as session:
        [tenant_id] = tenant_ids(session, [tenant]) if tenant is not None else [None]
        job_id = session.run(call(tenant_id=tenant_id))
    say(job_id, {"job_id": job_id}, as_json=as_json)


def status(
    every: Annotated[bool, typer.Option("--all", help="Also show kinds without jobs.")] = False,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Count the jobs of each kind by state, and show warnings. Counts end at 10,000, but with --json."""
    head = ["kind", "due", "later", "running", "done", "failed", "dlq", "state"]
    with open_session(dsn, "mdm_monitor") as session:
        counts, health = session.run(job_counts(limit=None if as_json else COUNTED)), None
        with suppress(psycopg.errors.InsufficientPrivilege):  # a login that may count need not be a monitor
            health = session.run(job_health())
    if as_json:
        kinds = [dict(zip(head, count, strict=True)) for count in counts]
        show_json({"kinds": kinds, "health": None if health is None else [line._asdict() for line in health]})
        return
    shown = [count for count in counts if every or any(count[1:-1]) or count.state != "open"]
    show(head, [[f"{cell}+" if cell == COUNTED else cell for cell in count] for count in shown])
    if not shown:
        typer.echo("there are no jobs")
    warnings = [line for line in health or () if line.warning]
    if sys.stdout.isatty():
        typer.echo("")
    for line in health or ():
        if line.item == "workers":
            typer.echo(f"workers: {line.value}")
    if warnings:
        show(["subject", "item", "value", "warning"], warnings)
    else:
        found = "not shown, the login is not a member of mdm_monitor" if health is None else "no warnings"
        typer.echo(f"health: {found}")


def kinds(
    handlers: Modules = None,
    register: Annotated[
        bool, typer.Option("--register", help="Register new kinds, and apply changed settings and schedules.")
    ] = False,
    overwrite: Annotated[
        bool, typer.Option("--overwrite", help="With --register: also replace values that an operator has changed.")
    ] = False,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """List the job kinds with their handlers and settings."""
    if overwrite and not register:
        raise UsageError("--overwrite has no effect on its own: add --register")
    known = load_handlers(names(handlers, "--handlers"))
    if register:
        with open_session(dsn, "mdm_admin") as session:
            found = registration.register(session, known, mode="overwrite" if overwrite else "deploy")
        if not found:
            raise UsageError("there is nothing to register: name a module with `jobs = Jobs()` by --handlers")
        show(registration.Registered._fields, found, as_json=as_json)
        return
    with open_session(dsn, "mdm_worker") as session:
        states = session.run(kind_states())
        known = registry.handlers_here(known, states)
        every = sorted(states.keys() | known.keys())
        settings = {each.job_kind: each for each in session.run(job_kind_settings(kinds=every))}
    rows = []
    for name in every:
        handler, each = known.get(name), settings.get(name)
        place = f"{handler.__module__}.{getattr(handler, '__qualname__', handler)}" if handler is not None else "-"
        ttl = f"{each.stale_ttl_seconds:g} s" if each else "-"
        timeout = f"{each.handler_timeout_seconds:g} s" if each and each.handler_timeout_seconds else "-"
        rows.append((name, place, states.get(name, "not registered"), ttl, timeout))
    show(["kind", "handler", "state", "stale TTL", "timeout"], rows, as_json=as_json)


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


def show_version(wanted: bool) -> None:
    """Print the version and end."""
    if wanted:
        typer.echo(f"jobrunner {__version__}")
        raise typer.Exit


def payload_text(option: str) -> str:
    """Return the payload as JSON text, with its numbers unchanged. Raises UsageError."""
    text = _read(option)
    try:
        value = json.loads(text, parse_int=str, parse_float=str, parse_constant=_no_constant)
    except ValueError as error:
        raise UsageError(f"the payload is not JSON: {error}: quote it for the shell, or use --payload @FILE") from None
    except RecursionError:
        raise UsageError("the payload is nested too deeply: make it flatter") from None
    if not isinstance(value, dict):
        raise UsageError('the payload is not a JSON object: use \'{"name": "value"}\'')
    return text


@contextmanager
def open_session(dsn: str | None, role: str) -> Iterator[Session]:
    """Open a session for one command, and check the schema. A login without the rights is told which role it needs."""
    logs.setup("text", logging.WARNING)
    session = Session(detect(Target(resolve_dsn(dsn, os.environ))), "command")
    try:
        schema.require_schema(session.connection())
        yield session
    except psycopg.errors.InsufficientPrivilege as error:
        remedy = f"ask an administrator to grant {role} to this login"
        raise JobrunnerError(explain(error, {"42501": remedy})) from error
    finally:
        session.close()


def _read(option: str) -> str:
    """Read the payload from the option, a file or stdin, up to the limit."""
    try:
        if option == "-":
            data = sys.stdin.buffer.read(PAYLOAD_BYTES + 1)
        elif option.startswith("@"):
            with Path(option[1:]).open("rb") as file:
                data = file.read(PAYLOAD_BYTES + 1)
        else:
            data = os.fsencode(option)
        text = data.decode()
    except (OSError, UnicodeDecodeError) as error:
        raise UsageError(f"the payload cannot be read: {error}: use a readable file with UTF-8 text") from None
    if len(data) > PAYLOAD_BYTES:
        raise UsageError(f"the payload is larger than {PAYLOAD_BYTES >> 20} MiB: store the data and pass a reference")
    return text


def _no_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a JSON number")
