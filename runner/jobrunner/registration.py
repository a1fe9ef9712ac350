"""Apply the settings and schedules that handlers declare in code to the database."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from contextlib import closing
from typing import Any, Literal, NamedTuple

import psycopg

from jobrunner.db.connect import Target, detect
from jobrunner.db.dsn import checked_dsn
from jobrunner.db.queries.operator import job_schedule, may_register, register_job_kind, set_schedule
from jobrunner.db.session import Session
from jobrunner.errors import NOT_ALLOWED
from jobrunner.logs import event

Mode = Literal["deploy", "start", "overwrite"]


class Registered(NamedTuple):
    """What registration did to a kind."""

    kind: str
    outcome: str


def register(
    database: str | Session, handlers: Mapping[str, object], *, mode: Mode = "deploy", known: Iterable[str] = ()
) -> list[Registered]:
    """Register the missing kinds, and report where the others differ from the code."""
    if isinstance(database, str):
        with closing(Session(detect(Target(checked_dsn(database, "the DSN"))), "register")) as session:
            return register(session, handlers, mode=mode, known=known)
    found = []
    for kind, handler in handlers.items():
        if (settings := getattr(handler, "kind_settings", None)) is None:
            continue
        stored = database.run(register_job_kind(job_kind=kind, settings=settings))
        said = ["registered"] if stored is None else _differences(stored, settings)
        if (schedule := getattr(handler, "kind_schedule", None)) is not None:
            said += _schedule(database, kind, schedule)
        found.append(Registered(kind, "; ".join(said) or "unchanged"))
    return found


def register_at_start(session: Session, handlers: Mapping[str, object], *, known: Iterable[str] = ()) -> None:
    """Register the kinds of a starting runner, if its login may, and log the changes."""
    if not session.run(may_register()):
        return
    try:
        found = register(session, handlers, mode="start", known=known)
    except psycopg.Error as error:
        if error.sqlstate == NOT_ALLOWED:  # the login is bound to tenants; the runner warns of missing kinds
            return
        raise
    for kind, outcome in found:
        if outcome != "unchanged":
            event(logging.INFO, "kind_settings", job_kind=kind, outcome=outcome)


def _schedule(session: Session, kind: str, schedule: Mapping[str, str]) -> list[str]:
    """Make the schedule of a kind if there is none of its name; say where one that is there differs."""
    stored = session.run(job_schedule(name=kind))
    if stored is not None:
        return _differences(stored, schedule)
    session.run(
        set_schedule(name=kind, job_kind=kind, **{key: schedule[key] for key in ("cron", "timezone", "missed")})
    )
    return ["scheduled"]


def _differences(stored: Mapping[str, Any], code: Mapping[str, Any]) -> list[str]:
    return [f"{name} is {value}, not {code[name]}" for name, value in stored.items() if value != code[name]]
