"""Apply the settings and schedules that handlers declare in code to the database."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from contextlib import closing
from typing import Final, Literal, NamedTuple

import psycopg

from jobrunner.db.connect import Target, detect
from jobrunner.db.dsn import checked_dsn
from jobrunner.db.queries.registration import (
    declare_job_kind,
    describe_handler,
    may_register,
    orphaned_schedules,
    refused_reactions,
)
from jobrunner.db.session import Session
from jobrunner.errors import NOT_ALLOWED
from jobrunner.job import traits_of
from jobrunner.launcher import reworded
from jobrunner.logs import event

Mode = Literal["deploy", "start", "overwrite"]

MESSAGES: Final = {
    "changed": "{setting} changed to {value}",
    "overridden": "{setting} is {value}, not {declared}",
    "schedule_dropped": "its schedule was dropped: `jobrunner kinds --register --overwrite` restores it",
    "schedule_name_taken": "not scheduled, because a schedule of jobs.schedules has its name: drop that one, and run"
    " `jobrunner kinds --register --overwrite`",
    "superseded": "not applied, because newer code has registered it: to roll back, run `jobrunner kinds --register`",
}
WARNINGS: Final = ("superseded", "schedule_name_taken")


class Registered(NamedTuple):
    """What registration did to a kind."""

    kind: str
    outcome: str


def register(
    database: str | Session, handlers: Mapping[str, object], *, mode: Mode = "deploy", known: Iterable[str] = ()
) -> list[Registered]:
    """Register new kinds, and apply the settings and schedules whose declaration has changed.

    Args:
        database: A DSN or an open session. The login needs `mdm_admin`.
        handlers: Handlers by kind, such as a `Jobs`. Plain functions declare nothing and are skipped.
        mode: "deploy" also applies a return to earlier code. "start" does not, so that restarting an old runner
            reverts nothing. "overwrite" also discards operators' overrides of declared values.
        known: Other kinds that have a handler, so that their schedules are not reported.

    Returns one entry per declared kind, then one per `on_death` that cannot work, and one per schedule without a
    handler. Each kind is a transaction of its own. Raises psycopg.Error for an invalid declaration.
    """
    if isinstance(database, str):
        with closing(Session(detect(Target(checked_dsn(database, "the DSN"))), "register")) as session:
            return register(session, handlers, mode=mode, known=known)
    declared = _declare(database, handlers, mode)
    return declared + _refused(database, handlers) + _orphans(database, [*handlers, *known]) if declared else []


def register_at_start(
    session: Session, handlers: Mapping[str, object], *, known: Iterable[str] = (), mode: Mode = "start"
) -> None:
    """Register the kinds of a starting runner, if its login may, and log the outcome."""
    if not session.run(may_register()):
        return
    try:
        declared = _declare(session, handlers, mode)
    except psycopg.Error as error:
        if error.sqlstate == NOT_ALLOWED:  # the login is bound to tenants; the runner warns of missing kinds
            return
        raise
    for kind, outcome in declared:
        if outcome != "unchanged":
            level = logging.WARNING if any(MESSAGES[each] in outcome for each in WARNINGS) else logging.INFO
            event(level, "kind_settings", job_kind=kind, outcome=reworded(outcome))
    if declared:
        for kind, outcome in _refused(session, handlers):
            event(logging.WARNING, "kind_settings", job_kind=kind, outcome=outcome)
        for kind, outcome in _orphans(session, [*handlers, *known]):
            event(logging.WARNING, "schedule_without_handler", job_kind=kind, outcome=outcome)


def _declare(session: Session, handlers: Mapping[str, object], mode: Mode) -> list[Registered]:
    found = []
    for kind, handler in handlers.items():
        traits = traits_of(handler)
        settings = traits.kind_settings
        if settings is None:
            continue
        schedule = traits.kind_schedule
        declared = {"job_kind": kind, **settings, **(schedule or {})}
        rows = session.run(declare_job_kind(job_kind=kind, settings=settings, schedule=schedule, mode=mode))
        if all(outcome != "superseded" for outcome, _, _ in rows):
            bulk_size = traits.kind_bulk.size if traits.kind_bulk else None
            session.run(describe_handler(job_kind=kind, queue=traits.kind_queue, bulk_size=bulk_size))
        messages = [
            MESSAGES.get(outcome, str(outcome)).format(setting=setting, value=value, declared=declared.get(setting))
            for outcome, setting, value in rows
        ]
        found.append(Registered(kind, "; ".join(messages) or "unchanged"))
    return found


def _refused(session: Session, kinds: Iterable[str]) -> list[Registered]:
    return [
        Registered(kind, f"on_death names {name}, which is not registered or is disabled: reactions wait for it")
        for kind, name in session.run(refused_reactions(kinds=kinds))
    ]


def _orphans(session: Session, handled: Iterable[str]) -> list[Registered]:
    return [
        Registered(kind, f"schedule {name} has no handler here: if it is obsolete, call mdm.drop_schedule")
        if name
        else Registered(kind, "its schedules have no handler here: if they are obsolete, call jobs.schedules.drop")
        for kind, name in session.run(orphaned_schedules(handled=handled))
    ]
