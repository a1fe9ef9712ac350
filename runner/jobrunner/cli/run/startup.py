"""Register and select the kinds that a starting runner serves."""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Collection, Mapping, Sequence
from contextlib import closing, suppress

import psycopg

from jobrunner.cli.discovery import handlers_here
from jobrunner.cli.run.signals import RELOADING
from jobrunner.db.connect import Target
from jobrunner.db.queries.process import job_kind_settings, restore_seed_rows
from jobrunner.db.queries.producer import kinds_with_due_jobs
from jobrunner.db.reconnect import Backoff, OutageTracker
from jobrunner.db.session import Session
from jobrunner.deploy.registration import register_at_start
from jobrunner.job import Handler
from jobrunner.logs import event
from jobrunner.schema import require_schema


def look_up_kinds(
    target: Target,
    handlers: Mapping[str, Handler],
    *,
    named: bool,
    known: Collection[str] = (),
    modules: Sequence[str] = (),
) -> dict[str, Handler]:
    """Register the kinds that a runner is about to serve, if its login may. Returns their handlers.

    Built-in kinds that the database lacks are left out, unless they were `named`.
    """
    session = Session(target, "start")

    def registered() -> set[str]:
        return {each.job_kind for each in session.run(job_kind_settings(kinds=list(handlers)))}

    def look() -> dict[str, Handler]:
        require_schema(session.connection(), modules)
        # Under --reload, a developer who undoes an edit wants the earlier declaration back.
        register_at_start(session, handlers, known=known, mode="deploy" if RELOADING in os.environ else "start")
        here = registered()
        if here != set(handlers):
            session.run(restore_seed_rows())
            here = registered()
        return dict(handlers) if named else handlers_here(handlers, here)

    try:
        return Backoff(OutageTracker()).retry_transient(look, threading.Event(), lambda: False)
    finally:
        session.close()


def warn_of_missing_handlers(target: Target, served: Collection[str]) -> None:
    """Name the kinds with due jobs, if this runner can run none of them. The usual cause is a forgotten --handlers."""
    with closing(Session(target, "start")) as session, suppress(psycopg.Error):  # the runner's start reports those
        due = session.run(kinds_with_due_jobs())
        if due and not any(kind in served for kind in due):
            remedy = "pass the module that defines them with --handlers"
            event(logging.WARNING, "no_handler_for_due_jobs", kinds=",".join(due), remedy=remedy)
