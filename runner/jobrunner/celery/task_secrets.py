"""Tells the runner which values of a task are secrets. The payload of its job shows only some of them."""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from jobrunner.celery.arguments import shown_args, shown_kwargs
from jobrunner.celery.messages import MESSAGE_KEY
from jobrunner.celery.routing import attribute
from jobrunner.model.job import Job
from jobrunner.util.secret_values import Secrets

# These quote a task's arguments, result or exception.
LOGGERS: Final = ("celery.app.trace", "celery.worker.request", "celery.worker.strategy", "celery.backends.base")

Call = tuple[Sequence[Any], Mapping[str, Any]]


def note_calls(secrets: Secrets, job: Job, task: Any, calls: Sequence[Call]) -> None:
    """Add the arguments with which a task's function is called. The payload lacks them after `argsrepr` or `map`.

    Every task's kind redacts the message, because that repeats the arguments. That alone gives a task no secrets.
    """
    declared = (attribute(task, "job_settings") or {}).get("redact") or ()
    if not declared and set(secrets.keys) <= {MESSAGE_KEY}:
        secrets.keys = ()
        secrets.set_payload(None)
        return
    payload = job.payload

    def documents() -> Iterator[str]:
        yield json.dumps({name: value for name, value in payload.items() if name != MESSAGE_KEY}, default=str)
        yield from (json.dumps([shown_args(task, args), shown_kwargs(kwargs)]) for args, kwargs in calls)

    secrets.keys = {*secrets.keys, *declared}
    secrets.set_payload(documents)
    secrets.are_known_to_database = False


def note_result(secrets: Secrets, result: Any) -> None:
    """Celery logs a task's result, which may have secrets of its own."""
    if isinstance(result, Mapping | list | tuple):
        secrets.documents.append(lambda: [json.dumps(shown_kwargs({"": result}))])
