"""Prepares a runner for handlers that use Django: loads its settings, and manages its connections around each job.

It works without the app `jobrunner.django`.
"""

from __future__ import annotations

import functools
import inspect
import os
import sys
from collections.abc import Iterable, Mapping
from importlib import import_module
from typing import Any, Final

from jobrunner.client.default import awaited
from jobrunner.job import Context, Handler, Job

APP: Final = "jobrunner.django"  # as a module of --handlers, it stands for all handlers of the project


def is_used() -> bool:
    """Return whether the environment names the settings of a Django project."""
    return bool(os.environ.get("DJANGO_SETTINGS_MODULE"))


def is_set_up() -> bool:
    """Return whether Django is loaded in this process, by the runner or by other code."""
    return "django.apps" in sys.modules and bool(sys.modules["django.apps"].apps.ready)


def set_up() -> None:
    """Load the settings and the apps, unless manage.py has done so."""
    if not import_module("django.apps").apps.ready:
        import_module("django").setup()


def with_fresh_connections(handler: Handler) -> Handler:
    """Manage Django's connections around each job, as Django does around a request."""
    from asgiref.sync import ThreadSensitiveContext, sync_to_async

    db = import_module("django.db")
    pooled = [alias for alias, each in db.connections.settings.items() if _has_unchecked_pool(each)]

    def run(job: Job, ctx: Context) -> Any:
        db.close_old_connections()
        _check_before_use(db.connections)
        _check_pools(db.connections, pooled)
        try:
            return handler(job, ctx)
        finally:
            db.reset_queries()
            db.close_old_connections()

    async def run_async(job: Job, ctx: Context) -> Any:
        # Without this context, the ORM calls of all jobs would share one thread, and one connection.
        async with ThreadSensitiveContext():
            try:
                if pooled:
                    await sync_to_async(_check_pools)(db.connections, pooled)
                return await awaited(handler(job, ctx))
            finally:
                await sync_to_async(db.connections.close_all)()

    wrapper = run_async if inspect.iscoroutinefunction(handler) else run
    return functools.update_wrapper(wrapper, handler)  # keeps the settings and the requirements of `needs`


def _check_before_use(connections: Any) -> None:
    """Act as if CONN_HEALTH_CHECKS were set: a connection kept from an earlier job is tested at its first use."""
    for connection in connections.all(initialized_only=True):
        connection.health_check_enabled = True


def _has_unchecked_pool(database: Mapping[str, Any]) -> bool:
    return bool(database["OPTIONS"].get("pool")) and not database["CONN_HEALTH_CHECKS"]


def _check_pools(connections: Any, aliases: Iterable[str]) -> None:
    """Replace the broken connections in Django's pools, which would hand them out untested."""
    for alias in aliases:
        pool = getattr(connections[alias], "pool", None)
        if pool is not None and hasattr(pool, "check") and not pool.closed:
            pool.check()
