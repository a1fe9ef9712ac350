"""django.tasks and its backport, django_tasks. A project may use both, and each has its own classes and signals."""

from dataclasses import dataclass
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType
from typing import Any, Final

# The packages, with the module that has normalize_json.
PACKAGES: Final = {"django.tasks": "django.utils.json", "django_tasks": "django_tasks.utils"}


@dataclass(frozen=True, slots=True)
class TaskApi:
    """The parts of one package that a backend needs."""

    base: ModuleType
    signals: ModuleType
    exceptions: ModuleType
    json: ModuleType
    backends: Any
    backend_class: Any

    def invalid_task(self, message: str) -> Any:
        """Return the error that the two packages name differently."""
        return (getattr(self.exceptions, "InvalidTask", None) or self.exceptions.InvalidTaskError)(message)


@cache
def installed_apis() -> tuple[TaskApi, ...]:
    """Return the installed packages, Django's own first."""
    return tuple(
        TaskApi(
            base=import_module(f"{package}.base"),
            signals=import_module(f"{package}.signals"),
            exceptions=import_module(f"{package}.exceptions"),
            json=import_module(json_module),
            backends=import_module(package).task_backends,
            backend_class=import_module(f"{package}.backends.base").BaseTaskBackend,
        )
        for package, json_module in PACKAGES.items()
        if find_spec(package) and _is_supported(package)
    )


def api_of(task: object) -> TaskApi:
    """Return the package that a task belongs to. Raises LookupError if it is not a task."""
    for api in installed_apis():
        if isinstance(task, api.base.Task):
            return api
    raise LookupError("it is not a task")


def _is_supported(package: str) -> bool:
    """Early releases of the backport have other names throughout."""
    return hasattr(getattr(import_module(package), "TaskResultStatus", None), "SUCCESSFUL")
