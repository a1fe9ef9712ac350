"""The `kinds` command, which lists and registers job kinds."""

import logging
import sys
from collections.abc import Sequence
from typing import Annotated, Final

import typer
from psycopg.errors import InsufficientPrivilege

from jobrunner.admin.queries.dashboard import job_kinds
from jobrunner.admin.queries.limits import KIND_LIMITS
from jobrunner.cli.common import AsJson, Dsn, Modules, names
from jobrunner.cli.discovery import handlers_here, load_handlers
from jobrunner.cli.output import show, show_json
from jobrunner.cli.session import open_session
from jobrunner.db.queries.process import job_kind_settings
from jobrunner.db.queries.producer import kind_states
from jobrunner.db.session import Session
from jobrunner.deploy import registration
from jobrunner.errors import UsageError
from jobrunner.process import logs

NOTHING_TO_REGISTER: Final = (
    "there is nothing to register: pass --handlers with a module that defines `jobs = Jobs()`. The kinds of a dict"
    " HANDLERS declare no settings, so register those with mdm.set_job_kind"
)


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
    logs.setup("text", logging.WARNING)
    known = load_handlers(names(handlers, "--handlers"))
    if register:
        with open_session(dsn, "mdm_admin") as session:
            found = registration.register(session, known, mode="overwrite" if overwrite else "deploy")
        if not found:
            raise UsageError(NOTHING_TO_REGISTER)
        show_registered(found, as_json=as_json)
        return
    with open_session(dsn, "mdm_worker") as session:
        states = session.run(kind_states())
        known = handlers_here(known, states)
        every = sorted(states.keys() | known.keys())
        settings = {each.job_kind: each for each in session.run(job_kind_settings(kinds=every))}
        traits = _traits(session)
    rows = []
    for name in every:
        handler, each = known.get(name), settings.get(name)
        place = f"{handler.__module__}.{getattr(handler, '__qualname__', handler)}" if handler is not None else "-"
        ttl = f"{each.stale_ttl_seconds:g} s" if each else "-"
        timeout = f"{each.handler_timeout_seconds:g} s" if each and each.handler_timeout_seconds else "-"
        rows.append((name, place, states.get(name, "not registered"), ttl, timeout, *traits.get(name, ("-", "-"))))
    head = ["kind", "handler", "state", "stale TTL", "timeout"]
    if as_json or sys.stdout.isatty():  # scripts know the piped columns by their place
        head += ["queue", "settings"]
    show(head, [row[: len(head)] for row in rows], as_json=as_json)


def show_registered(found: Sequence[registration.Registered], *, as_json: bool) -> None:
    """Print what registration did to the kinds, and then to the shared limits."""
    limits = [each for each in found if isinstance(each, registration.RegisteredLimit)]
    others = [each for each in found if not isinstance(each, registration.RegisteredLimit)]
    if as_json:
        show_json([each._asdict() for each in others] + [{"shared_limit": a, "outcome": b} for a, b in limits])
        return
    show(registration.Registered._fields, others, cut=None)  # an outcome may end in a remedy
    if limits:
        print()
        show(("shared limit", "outcome"), limits, cut=None)


def _traits(session: Session) -> dict[str, tuple[str, str]]:
    """Return each kind's queue, and the settings that change how its jobs run. A worker may not read them."""
    try:
        found = session.run(job_kinds())
    except InsufficientPrivilege:
        return {}
    traits = {}
    for kind in found:
        settings = [f"{name}={getattr(kind, name)}" for name in ("bulk_size", *KIND_LIMITS) if getattr(kind, name)]
        settings += ["strict_order"] if kind.strict_order else []
        settings += [f"expires_after={kind.expires_after.total_seconds():.15g}s"] if kind.expires_after else []
        settings += [f"on_death={kind.on_death}"] if kind.on_death else []
        settings += ["react_to_cancel"] if kind.react_to_cancel else []
        settings += ["idempotent"] if kind.idempotent else []
        traits[kind.job_kind] = (kind.queue or "-", ",".join(settings) or "-")
    return traits
