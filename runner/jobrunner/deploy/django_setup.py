"""Prepares a runner for handlers that use Django: loads its settings, and manages its connections around each job.

It works without the app `jobrunner.django`.
"""

from __future__ import annotations

import functools
import inspect
import os
from importlib import import_module
from typing import Any, Final

from jobrunner.client.default import awaited
from jobrunner.job import Context, Handler, Job

APP: Final = "jobrunner.django"  # as a module of --handlers, it stands for all handlers of the project


def is_used() -> bool:
    """Return whether the environment names the settings of a Django project."""
    return bool(os.environ.get("DJANGO_SETTINGS_MODULE"))


def set_up() -> None:
    """Load the settings and the apps, unless manage.py has done so."""
    if not import_module("django.apps").apps.ready:
        import_module("django").setup()


def with_fresh_connections(handler: Handler) -> Handler:
    """Manage Django's connections around each job, as Django does around a request."""
    from asgiref.sync import ThreadSensitiveContext, sync_to_async

    db = import_module("django.db")

    def run(job: Job, ctx: Context) -> Any:
        db.close_old_connections()
        try:
            return handler(job, ctx)
        finally:
            db.reset_queries()
            db.close_old_connections()

    async def run_async(job: Job, ctx: Context) -> Any:
        # Without this context, the ORM calls of all jobs would share one thread, and one connection.
        async with ThreadSensitiveContext():
            try:
                return await awaited(handler(job, ctx))
            finally:
                await sync_to_async(db.connections.close_all)()

    wrapper = run_async if inspect.iscoroutinefunction(handler) else run
    return functools.update_wrapper(wrapper, handler)  # keeps the settings and the requirements of `needs`
