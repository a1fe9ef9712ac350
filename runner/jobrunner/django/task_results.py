"""How a task is stored as a job, and how its TaskResult is read back.

The payload names the task and holds its arguments. Each attempt saves a step when it starts, and another if it raises.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from functools import cache
from importlib import import_module
from typing import Any, Final

from django.conf import settings
from django.utils import timezone
from django.utils.module_loading import import_string

from jobrunner.client.queries import DJANGO_TASK
from jobrunner.client.transaction import query
from jobrunner.django.config import connection
from jobrunner.django.task_api import api_of

STATUSES: Final = frozendict(pending="READY", running="RUNNING", done="SUCCESSFUL", dlq="FAILED", failed="FAILED")
# A step's name is one of these, a space, and the attempt's lease number.
STARTED: Final = "django.started"
RAISED: Final = "django.raised"
FAILED: Final = "attempt"  # saved by the engine, also after a timeout or a crash
DROPPED: Final = "jobrunner.dropped_result"  # the whole name; it has the reason why a return value was not stored


@dataclass(frozen=True, slots=True)
class DroppedValue:
    """Takes the place of a return value that could not be stored."""

    reason: str


def import_task(path: str) -> Any:
    """Return the task at a dotted path. Raises LookupError for anything else: a payload cannot run other functions."""
    if "__main__" in path.split("."):
        raise LookupError(f"task {path} cannot be imported: it is part of a script")
    try:
        task = import_string(path)
        api_of(task)
    except (ImportError, LookupError) as error:
        raise LookupError(f"task {path} cannot be imported: {error}") from error
    return task


def payload_of(task: Any, args: Any, kwargs: Any) -> dict[str, Any]:
    """Describe a call of a task. Raises TypeError or ValueError for an argument that is not JSON."""
    normalize = api_of(task).json.normalize_json
    return {
        "django_task": task.module_path,
        "args": normalize(args),
        "kwargs": normalize(kwargs),
        "backend": task.backend,
        "queue_name": task.queue_name,
        "priority": task.priority,
        "run_after": task.run_after and task.run_after.isoformat(),
    }


def task_of(payload: Mapping[str, Any]) -> Any:
    """Return the task of a payload as it was enqueued. Raises LookupError."""
    return import_task(payload["django_task"]).using(
        backend=payload.get("backend"),
        queue_name=payload.get("queue_name"),
        priority=payload.get("priority"),
        run_after=_time(payload.get("run_after")),
    )


def fetch(job_id: int | str) -> Any:
    """Return what mdm.get_django_task knows of a job, or None."""
    return query(connection(), DJANGO_TASK, str(job_id), lambda rows: json.loads(rows[0] or "null"))


def result_of(task: Any, job_id: int | str, stored: Mapping[str, Any]) -> Any:
    """Build a TaskResult from an object with the keys of mdm.get_django_task."""
    base = api_of(task).base
    steps = {step["name"]: step["value"] for step in stored.get("steps", ())}
    starts = [value for name, value in steps.items() if name.startswith(STARTED)]
    result = _result_class(base.__name__)(
        task=task,
        id=str(job_id),
        status=base.TaskResultStatus(STATUSES[stored["status"]]),
        enqueued_at=_time(stored["created_at"]),
        started_at=_time(starts[0]["at"]) if starts else None,
        last_attempted_at=_time(starts[-1]["at"]) if starts else None,
        finished_at=_time(stored.get("completed_at")),
        args=stored["payload"].get("args", []),
        kwargs=stored["payload"].get("kwargs", {}),
        backend=task.backend,
        errors=[base.TaskError(**error) for error in _errors(stored, steps)],
        worker_ids=[start["worker_id"] for start in starts],
    )
    update(result, _return_value=DroppedValue(steps[DROPPED]) if DROPPED in steps else steps.get("result"))
    return result


def update(result: Any, **fields: Any) -> None:
    """Change a TaskResult, or a copy of a task. They are frozen, but backends are expected to update them in place."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


@cache
def _result_class(module: str) -> Any:
    """Extend a package's TaskResult. Every result has this class, because `refresh` copies only its fields."""
    base: Any = import_module(module).TaskResult

    class TaskResult(base):
        __slots__ = ()
        __qualname__ = "TaskResult"

        @property
        def return_value(self) -> Any:
            value = super().return_value
            if isinstance(value, DroppedValue):
                raise ValueError(f"the task succeeded, but its return value was not stored: {value.reason}")
            return value

        def __reduce__(self) -> Any:  # pickle cannot find this class by its name
            return _blank_result, (module,), self.__getstate__()

    return TaskResult


def _blank_result(module: str) -> Any:
    return object.__new__(_result_class(module))


def _errors(stored: Mapping[str, Any], steps: Mapping[str, Any]) -> list[dict[str, str]]:
    """Return one error per failed attempt. Where the task itself raised nothing, the queue's message stands in."""
    by_lease: dict[str, dict[str, str]] = {}
    for name, value in steps.items():
        event, _, lease = name.partition(" ")
        if event == RAISED:
            by_lease[lease] = value
        elif event == FAILED:
            path = "builtins.TimeoutError" if value["error"].startswith("HandlerTimeout") else "builtins.RuntimeError"
            by_lease.setdefault(lease, {"exception_class_path": path, "traceback": value["error"]})
    errors = list(by_lease.values())
    if stored["status"] == "failed":
        reason = stored["last_error"] or "cancelled"
        errors.append({"exception_class_path": "jobrunner.errors.Cancelled", "traceback": reason})
    return errors


def _time(text: str | None) -> Any:
    """Parse a time. With USE_TZ = False, Django expects a naive one in the local zone."""
    if text is None:
        return None
    parsed = datetime.fromisoformat(text)
    if settings.USE_TZ or timezone.is_naive(parsed):
        return parsed
    return timezone.make_naive(parsed, timezone.get_default_timezone())
