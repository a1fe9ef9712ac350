"""Registers the kinds of `Jobs` with the settings beside their handlers. A kind that is registered keeps its own."""

from __future__ import annotations

import logging
import threading
from collections.abc import Container, Mapping
from typing import Any, NamedTuple

import psycopg

from jobrunner.db.backoff import Backoff, Database
from jobrunner.db.connect import Target
from jobrunner.db.queries.operator import job_schedule, may_register, register_job_kind, set_schedule
from jobrunner.db.queries.process import job_kind_settings
from jobrunner.db.session import Session
from jobrunner.errors import NOT_ALLOWED
from jobrunner.job import Handler
from jobrunner.kinds import HANDLERS
from jobrunner.logs import event
from jobrunner.schema import require_schema


class Registered(NamedTuple):
    """What became of a kind."""

    kind: str
    outcome: str  # registered, unchanged, or what the database has instead


def register(session: Session, handlers: Mapping[str, Handler]) -> list[Registered]:
    """Register the kinds that are missing; say where the others differ from the code. Only kinds of `Jobs` count."""
    found = []
    for kind, handler in handlers.items():
        if (settings := getattr(handler, "kind_settings", None)) is None:
            continue
        stored = session.run(register_job_kind(job_kind=kind, settings=settings))
        said = ["registered"] if stored is None else _differences(stored, settings)
        if (schedule := getattr(handler, "kind_schedule", None)) is not None:
            said += _schedule(session, kind, schedule)
        found.append(Registered(kind, "; ".join(said) or "unchanged"))
    return found


def _register_at_start(session: Session, handlers: Mapping[str, Handler]) -> None:
    """Register what a runner is about to serve, and log what is new or differs."""
    try:
        found = register(session, handlers)
    except psycopg.Error as error:
        # a login that is bound to tenants may not: the runner warns of the kinds that are missing
        if error.sqlstate != NOT_ALLOWED:
            raise
        return
    for kind, outcome in found:
        if outcome != "unchanged":
            event(logging.INFO, "kind_settings", job_kind=kind, outcome=outcome)


def _schedule(session: Session, kind: str, schedule: Mapping[str, str]) -> list[str]:
    """Make the schedule of a kind if there is none of its name; say where one that is there differs."""
    stored = session.run(job_schedule(name=kind))
    if stored is not None:
        return _differences(stored, schedule)
    session.run(set_schedule(name=kind, job_kind=kind, **schedule))
    return ["scheduled"]


def _differences(stored: Mapping[str, Any], code: Mapping[str, Any]) -> list[str]:
    return [f"{name} is {value}, not {code[name]}" for name, value in stored.items() if value != code[name]]


def handlers_here(handlers: Mapping[str, Handler], registered: Container[str]) -> dict[str, Handler]:
    """Leave out the kinds of this package that the database does not have: the engine can be installed alone."""
    return {kind: each for kind, each in handlers.items() if kind in registered or each is not HANDLERS.get(kind)}


def look_up_kinds(target: Target, handlers: Mapping[str, Handler], *, named: bool) -> dict[str, Handler]:
    """Register the kinds that a runner is about to serve, if its login may. Returns the `named` ones, or those here."""
    session = Session(target, "start")

    def look() -> dict[str, Handler]:
        require_schema(session.connection())
        if session.run(may_register()):
            _register_at_start(session, handlers)
        here = {each.job_kind for each in session.run(job_kind_settings(kinds=list(handlers)))}
        return dict(handlers) if named else handlers_here(handlers, here)

    try:
        return Backoff(Database()).sit_out(look, threading.Event(), lambda: False)  # somebody's lock, for instance
    finally:
        session.close()
