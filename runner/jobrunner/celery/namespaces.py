"""Keeps the applications in one database apart.

A namespace is part of the name of each kind: `crm::TASK`, `celery:crm::QUEUE` and `beat:crm::ENTRY`. It also begins the
name under which the application is recorded. mdm._foreign_celery_kinds reads both.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any, Final

NAMESPACE: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_-]{0,49}")
SEPARATOR: Final = "::"
SHARED_PREFIXES: Final = ("celery:", "beat:")  # of the kinds that are not named after a task


def checked_namespace(given: object) -> str | None:
    """Raise ValueError unless this is a valid namespace, or None."""
    if given is None or (isinstance(given, str) and NAMESPACE.fullmatch(given) and f"{given}:" not in SHARED_PREFIXES):
        return given
    raise ValueError(
        'namespace must be a name such as "crm", of up to 50 letters, digits, "_" and "-", and not "celery" or "beat",'
        f" got {given!r}"
    )


def qualified(namespace: str | None, name: str) -> str:
    """Return the name of a task, queue or entry as it appears in the name of a kind."""
    return f"{namespace}{SEPARATOR}{name}" if namespace else name


@dataclass(frozen=True, slots=True)
class Application:
    """What registration records of a Celery application. See `deploy.applications`."""

    name: str
    kinds: frozenset[str]

    def resembles(self, name: str, kinds: Collection[str]) -> bool:
        """One must have all the tasks of the other. Having some in common proves nothing: libraries define tasks."""
        fewer, more = sorted([_tasks(self.name, self.kinds), _tasks(name, kinds)], key=len)
        return fewer <= more if fewer else not more


def application_name(app: Any, namespace: str | None) -> str:
    """Many applications have no name or a common one, but those that shared a broker differ in their default queue."""
    name = str(app.main or "__main__")
    queue = app.conf.task_default_queue
    return qualified(namespace, name if queue in ("celery", name) else f"{name} (queue {queue})")


def _tasks(application: str, kinds: Collection[str]) -> set[str]:
    """Return the kinds of an application's tasks, without their namespace, and without those for further queues."""
    prefix = application.partition(SEPARATOR)[0] + SEPARATOR
    names = {kind.removeprefix(prefix) for kind in kinds if not kind.startswith(SHARED_PREFIXES)}
    return {name for name in names if name.rpartition(":")[0] not in names}
