"""The subcommands migrate, enqueue, status, kinds, and what all subcommands share."""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from enum import StrEnum
from typing import Annotated, Final

import psycopg
import typer
from psycopg.types.json import set_json_loads

from jobrunner import __version__, logs, registration, schema
from jobrunner.cli import registry
from jobrunner.cli.handlers import load_handlers
from jobrunner.cli.output import say, show, show_json
from jobrunner.cli.payloads import read_payload, read_payloads
from jobrunner.cli.tenants import tenant_ids
from jobrunner.db.call import explain
from jobrunner.db.connect import Target, detect
from jobrunner.db.display_json import load_for_display
from jobrunner.db.dsn import resolve_dsn
from jobrunner.db.queries.operator import job_health
from jobrunner.db.queries.process import job_kind_settings
from jobrunner.db.queries.producer import enqueue_job, enqueue_payloads, job_counts, kind_states
from jobrunner.db.session import Session
from jobrunner.durations import parse_duration
from jobrunner.errors import JobrunnerError, UsageError
from jobrunner.words import instant

INT_MAX: Final = 2**31 - 1
COUNTED: Final = 10_000  # nobody needs to know a backlog to the last job

OnConflict = StrEnum("OnConflict", ["IGNORE", "UPDATE"])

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


def enqueue(
    kind: str,
    payload: Annotated[
        str | None, typer.Option(help="JSON object; @FILE reads a file, - reads stdin. Default: {}.")
    ] = None,
    payloads: Annotated[
        str | None,
        typer.Option(metavar="FILE", help="Enqueue one job per object in a JSON Lines file or JSON array; - is stdin."),
    ] = None,
    tenant: Annotated[str | None, typer.Option(help="Tenant name or id. Default: no tenant.")] = None,
    key: Annotated[str | None, typer.Option(help="Idempotency key.")] = None,
    on_conflict: Annotated[
        OnConflict, typer.Option(case_sensitive=False, help="What to do if the key exists.")
    ] = OnConflict.IGNORE,
    priority: Annotated[int | None, typer.Option(min=-INT_MAX - 1, max=INT_MAX, help="Lower runs first.")] = None,
    at: Annotated[str | None, typer.Option(help="Earliest start: 2h (from now), or ISO 8601 with an offset.")] = None,
    max_attempts: Annotated[int | None, typer.Option(min=1, max=INT_MAX, help="Maximum number of attempts.")] = None,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Enqueue a job and print its id. With --payloads, enqueue many in one transaction."""
    if payloads is not None and (payload is not None or key is not None):
        raise UsageError("--payloads cannot be combined with --payload or --key, which describe one job")
    texts = read_payloads(payloads) if payloads is not None else [read_payload("{}" if payload is None else payload)]
    options: dict[str, object] = {
        "job_kind": kind,
        "idempotency_key": key,
        "on_conflict": on_conflict.value,
        "priority": priority,
        "available_at": instant(at) if at is not None else None,
        "max_attempts": max_attempts,
    }
    with open_session(dsn, "mdm_producer") as session:
        if tenant is not None:
            [options["tenant_id"]] = tenant_ids(session, [tenant])
        if payloads is None:
            job_id = session.run(enqueue_job(payload=texts[0], **options))
            say(job_id, {"job_id": job_id}, as_json=as_json)
        else:
            job_ids = session.run(enqueue_payloads(texts, **options))
            say("\n".join(map(str, job_ids)), {"job_ids": job_ids}, as_json=as_json)


def status(
    every: Annotated[bool, typer.Option("--all", help="Include kinds without jobs on a terminal too.")] = False,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Show job counts and health warnings. Counts are capped at 10,000 unless you pass --json."""
    head = ["kind", "due", "later", "running", "done", "failed", "dlq", "state"]
    with open_session(dsn, "mdm_monitor") as session:
        counts, health = session.run(job_counts(limit=None if as_json else COUNTED)), None
        with suppress(psycopg.errors.InsufficientPrivilege):  # a login that may count need not be a monitor
            health = session.run(job_health())
    if as_json:
        kinds = [dict(zip(head, count, strict=True)) for count in counts]
        show_json({"kinds": kinds, "health": None if health is None else [line._asdict() for line in health]})
        return
    every = every or not sys.stdout.isatty()  # scripts look for the row of their kind
    shown = [count for count in counts if every or any(count[1:-1]) or count.state != "open"]
    show(head, [[f"{cell}+" if cell == COUNTED else cell for cell in count] for count in shown])
    if not any(any(count[1:-1]) for count in counts):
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
            raise UsageError("there is nothing to register: pass --handlers with a module that defines `jobs = Jobs()`")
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


@contextmanager
def open_session(dsn: str | None, role: str) -> Iterator[Session]:
    """Open a session for one command, and check the schema. A login without the rights is told which role it needs."""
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
