"""Django in a runner: set up before a handler's module is imported, with connections as fresh as those of a request."""

from __future__ import annotations

import functools
import os
from importlib import import_module
from typing import Any

from jobrunner.job import Context, Handler, Job


def is_used() -> bool:
    """Return whether the environment names the settings of a Django project."""
    return bool(os.environ.get("DJANGO_SETTINGS_MODULE"))


def set_up() -> None:
    """Load the settings and the apps, as manage.py does."""
    import_module("django").setup()


def with_fresh_connections(handler: Handler) -> Handler:
    """Let Django close what is broken or too old of its connections, before and after each job."""
    renew = import_module("django.db").close_old_connections

    def run(job: Job, ctx: Context) -> Any:
        renew()
        try:
            return handler(job, ctx)
        finally:
            renew()

    return functools.update_wrapper(run, handler)  # with its marks: the settings, and what `needs` says
