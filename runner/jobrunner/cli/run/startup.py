"""Register and select the kinds that a starting runner serves."""

from __future__ import annotations

import os
import threading
from collections.abc import Collection, Mapping

from jobrunner.cli.discovery import handlers_here
from jobrunner.cli.run.signals import RELOADING
from jobrunner.db.backoff import Backoff, OutageTracker
from jobrunner.db.connect import Target
from jobrunner.db.queries.process import job_kind_settings
from jobrunner.db.session import Session
from jobrunner.deploy.registration import register_at_start
from jobrunner.job import Handler
from jobrunner.schema import require_schema


def look_up_kinds(
    target: Target, handlers: Mapping[str, Handler], *, named: bool, known: Collection[str] = ()
) -> dict[str, Handler]:
    """Register the kinds that a runner is about to serve, if its login may. Returns their handlers.

    Built-in kinds that the database lacks are left out, unless they were `named`.
    """
    session = Session(target, "start")

    def look() -> dict[str, Handler]:
        require_schema(session.connection())
        # Under --reload, a developer who undoes an edit wants the earlier declaration back.
        register_at_start(session, handlers, known=known, mode="deploy" if RELOADING in os.environ else "start")
        here = {each.job_kind for each in session.run(job_kind_settings(kinds=list(handlers)))}
        return dict(handlers) if named else handlers_here(handlers, here)

    try:
        return Backoff(OutageTracker()).retry_transient(look, threading.Event(), lambda: False)
    finally:
        session.close()
