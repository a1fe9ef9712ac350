"""A Celery message, and its form as the payload of a job."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

from kombu.utils import json

from jobrunner.errors import PermanentError

MESSAGE_KEY: Final = "message"  # views hide it; operators see the rest of the payload
# An application's tasks may have this prefix too, as they do after Celery("celery").
BUILT_IN_TASKS: Final = frozenset(
    f"celery.{name}"
    for name in ("accumulate", "backend_cleanup", "chain", "chord", "chord_unlock", "chunks", "group", "map", "starmap")
)


@dataclass(frozen=True, slots=True)
class Message:
    """A call of a task, in version 2 of Celery's protocol."""

    headers: dict[str, Any]
    properties: dict[str, Any]
    delivery_info: dict[str, Any]
    body: str | bytes  # as the application's serializer wrote it
    content_type: str
    content_encoding: str
    queue: str
    options: dict[str, Any]  # of the job: its priority, and those that the call chose

    @property
    def task(self) -> str:
        return str(self.headers["task"])

    @property
    def id(self) -> str:
        return str(self.headers["id"])

    @property
    def retries(self) -> int:
        return int(self.headers.get("retries") or 0)

    @property
    def eta(self) -> datetime | None:
        if not self.headers.get("eta"):
            return None
        eta = datetime.fromisoformat(self.headers["eta"])
        return eta if eta.tzinfo else eta.replace(tzinfo=UTC)

    def is_retried_by(self, headers: Mapping[str, Any]) -> bool:
        return (headers["task"], str(headers["id"]), headers.get("retries")) == (self.task, self.id, self.retries + 1)

    def seconds_until_due(self) -> float:
        return max(0.0, (self.eta - datetime.now(UTC)).total_seconds()) if self.eta else 0.0

    def dump(self) -> str:
        """Return it as one text. As jsonb it would lose the order of keys, NUL characters and the form of numbers."""
        return str(json.dumps({name: getattr(self, name) for name in self.__slots__}))


@dataclass(frozen=True, slots=True)
class Outgoing:
    """A message that is ready to be enqueued."""

    message: Message
    job: dict[str, Any]  # the argument of mdm.enqueue_celery_task


def load(stored: Mapping[str, Any]) -> Message:
    """Read the message in a payload or record. Raises PermanentError if there is none."""
    try:
        fields = json.loads(stored[MESSAGE_KEY])
        return Message(**{name: fields[name] for name in Message.__slots__})
    except KeyError, TypeError, ValueError:
        raise PermanentError("the payload is not a Celery message: send jobs of this kind with .delay()") from None


def is_built_in(task_name: str) -> bool:
    return task_name in BUILT_IN_TASKS


def signature_options(value: Any, *, with_chords: bool = True) -> Iterator[Mapping[str, Any]]:
    """Yield the options of all signatures in a message's followers: its chain, its chord and its callbacks."""
    if isinstance(value, Mapping):
        if "task" in value and isinstance(value.get("options"), Mapping):
            yield value["options"]
        value = [each for key, each in value.items() if with_chords or key != "chord"]
    if isinstance(value, list | tuple):
        for each in value:
            yield from signature_options(each, with_chords=with_chords)


def task_ids(value: Any, *, with_chords: bool = True) -> Iterator[str]:
    """Yield the IDs of those signatures."""
    found = (options.get("task_id") for options in signature_options(value, with_chords=with_chords))
    return (each for each in found if isinstance(each, str))
