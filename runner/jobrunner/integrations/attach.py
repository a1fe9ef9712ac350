"""The one place that connects a process that runs jobs with its frameworks, for the runner and the test helpers."""

from typing import Final

from jobrunner.execution.workflows.atomic_blocks import WATCHERS, Outer
from jobrunner.integrations import sentry
from jobrunner.integrations.django.steps import DjangoWatcher
from jobrunner.integrations.imports import ImportHooks
from jobrunner.integrations.sqlalchemy import errors, steps, transactions

__all__ = ["attach", "open_transactions", "transactions"]  # a job that enqueues must not load our files late

_hooks: Final = ImportHooks(
    {
        "sqlalchemy": (errors.watch_engines, steps.watch_engines),
        "sqlalchemy.orm": (steps.watch_sessions,),
        "sentry_sdk": (sentry.hide_own_variables,),
    }
)


def attach() -> None:
    """Hook into each framework now, or when the application imports it. Any thread may call this, at any time."""
    WATCHERS.update(django=DjangoWatcher, sqlalchemy=steps.SqlAlchemyWatcher)
    _hooks.install()


def open_transactions() -> Outer:
    """Describe the transactions of a test, which are open before its handler starts, and outlast a wait."""
    return {name: watcher.open_transactions() for name, watcher in WATCHERS.items()}
