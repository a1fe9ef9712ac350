"""Keeps the applications in one database apart.

A namespace is part of the name of each kind: `crm::TASK`, `celery:crm::QUEUE` and `beat:crm::ENTRY`. It also begins the
name under which the application is recorded. mdm._foreign_celery_kinds reads both.
"""

import re
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any, Final

NAMESPACE: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_-]{0,49}")
SEPARATOR: Final = "::"
UNNAMED: Final = "__main__"
QUEUE_LABEL: Final = " (queue "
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
        """One must have all the tasks of the other. Having some in common proves nothing: libraries define tasks.

        Even that is not enough, because Celery gives all the applications of one code base the same tasks.
        """
        own_namespace, own_main, own_queue = _parts(self.name)
        namespace, main, queue = _parts(name)
        if namespace not in ("", own_namespace):  # the same code may be deployed in several
            return False
        if queue != own_queue and (main != own_main or main == UNNAMED):
            return False
        fewer, more = sorted([_tasks(self.name, self.kinds), _tasks(name, kinds)], key=len)
        return fewer <= more if fewer else not more


def application_name(app: Any, namespace: str | None) -> str:
    """Many applications have no name or a common one, but those that shared a broker differ in their default queue."""
    name = str(app.main or UNNAMED)
    queue = app.conf.task_default_queue
    return qualified(namespace, name if queue == "celery" else f"{name}{QUEUE_LABEL}{queue})")


def _parts(application: str) -> tuple[str, str, str]:
    """Return the namespace, name and queue in an `application_name`. Those that it leaves out are empty."""
    name, _, queue = application.partition(QUEUE_LABEL)
    namespace, _, main = name.rpartition(SEPARATOR)
    return namespace, main, queue.removesuffix(")")


def _tasks(application: str, kinds: Collection[str]) -> set[str]:
    """Return the kinds of an application's tasks, without their namespace, and without those for further queues."""
    prefix = application.partition(SEPARATOR)[0] + SEPARATOR
    names = {kind.removeprefix(prefix) for kind in kinds if not kind.startswith(SHARED_PREFIXES)}
    return {name for name in names if name.rpartition(":")[0] not in names}
