"""Finds the handlers of a Django project."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from importlib import import_module
from types import ModuleType
from typing import Any

from django.apps import apps
from django.utils.module_loading import module_has_submodule

from jobrunner.app import Jobs
from jobrunner.django.config import config
from jobrunner.django.project import jobs
from jobrunner.django.task_api import installed_apis
from jobrunner.errors import UsageError
from jobrunner.job import Handler
from jobrunner.kind import Kind


def handlers() -> dict[str, Handler]:
    """Return the project's handlers by kind: those in each app's `jobs` and `tasks`, and the django.tasks queues.

    Raises:
        UsageError: Two handlers have the same name, or one is invalid.

    Example:
        run_due(connection, handlers())
    """
    values = [value for module in _modules() for value in vars(module).values()]
    found: dict[str, Kind[..., Any]] = {}
    for kind in [*_kinds_in([jobs, *values]), *_task_kinds()]:
        first = found.setdefault(kind.job_kind, kind)
        if first._function is not kind._function:
            raise UsageError(
                f"kind {kind.job_kind} has handlers in both {first.__module__} and {kind.__module__}:"
                " rename one, or use Jobs(prefix=...)"
            )
    return {name: kind.handler() for name, kind in found.items()}


def _modules() -> list[ModuleType]:
    """Import the modules that may have handlers. A package also counts with the submodules that it imports."""
    names = list(config().modules)
    for app in apps.get_app_configs():
        names += [f"{app.name}.{name}" for name in config().discover if module_has_submodule(app.module, name)]
    modules = [import_module(name) for name in names]
    packages = tuple(f"{name}." for name in names)
    return modules + [module for name, module in sys.modules.copy().items() if name.startswith(packages)]


def _kinds_in(values: list[Any]) -> Iterator[Kind[..., Any]]:
    for value in values:
        if issubclass(type(value), Jobs):  # isinstance would evaluate Django's lazy objects
            yield from value._kinds.values()
        elif issubclass(type(value), Kind):
            yield value


def _task_kinds() -> list[Kind[..., Any]]:
    if not installed_apis():
        return []
    from jobrunner.django.backend import Backend

    backends = [each for each in installed_apis()[0].backends.all() if isinstance(each, Backend)]
    return [kind for backend in backends for kind in backend._kinds.values()]
