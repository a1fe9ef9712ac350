"""Lets a runner wait for a built-in kind whose SQL is not installed yet."""

import asyncio
import logging
from collections.abc import Awaitable
from contextlib import closing
from functools import cache, wraps
from inspect import iscoroutinefunction
from typing import cast

from jobrunner.db.connect import Target
from jobrunner.db.session import Session
from jobrunner.errors import SchemaError
from jobrunner.model.job import RESULT_SOURCES, Context, Handler, Job
from jobrunner.process.launcher import reworded
from jobrunner.process.logs import event
from jobrunner.schema import why_no_kinds


def warn_of_uninstalled(kind: str, remedy: str, *, is_registered: bool) -> None:
    """Warn that the runner waits for this kind."""
    if is_registered:
        event(logging.WARNING, "kind_not_installed", job_kind=kind, remedy=remedy)
    else:
        event(logging.WARNING, "kind_not_registered", job_kind=kind, remedy=remedy)


def once_installed(handler: Handler, kind: str, target: Target) -> Handler:
    """Return a handler that fails with the remedy until the built-in kinds are installed, and then runs `handler`.

    It gets jobs before that only if somebody has registered the kind by hand.
    """

    @cache  # remembers a success, but no error
    def require_kinds() -> None:
        with closing(Session(target, "start")) as session:
            why = why_no_kinds(session.connection())
        if why:
            raise SchemaError(reworded(why.advice_for(kind)))

    def run(job: Job, ctx: Context) -> object:
        require_kinds()
        return handler(job, ctx)

    async def run_async(job: Job, ctx: Context) -> object:
        await asyncio.to_thread(require_kinds)
        return await cast("Awaitable[object]", handler(job, ctx))

    wrapper: Handler = run_async if iscoroutinefunction(handler) else run
    RESULT_SOURCES[wrapper] = handler
    return wraps(handler)(wrapper)
