"""A Celery message, and its form as the payload of a job."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

from kombu.utils import json

from jobrunner.errors import PermanentError
from jobrunner.execution.outcome import clean

MESSAGE_KEY: Final = "message"  # views hide it, so that `argsrepr` and `kwargsrepr` decide what operators see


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

    def is_retry_of(self, other: Message) -> bool:
        return (self.task, self.id, self.retries) == (other.task, other.id, other.retries + 1)

    def seconds_until_due(self) -> float:
        return max(0.0, (self.eta - datetime.now(UTC)).total_seconds()) if self.eta else 0.0

    def dump(self) -> str:
        """Return it as one text. As jsonb it would lose the order of keys, NUL characters and the form of numbers."""
        return str(json.dumps({name: getattr(self, name) for name in self.__slots__}))

    def payload(self) -> dict[str, Any]:
        """Return the payload of its job. All but the message itself is for people."""
        shown = {"task": "task", "id": "id", "args": "argsrepr", "kwargs": "kwargsrepr"}
        return {key: clean(self.headers.get(header) or "") for key, header in shown.items()} | {
            MESSAGE_KEY: self.dump()
        }


def load(stored: Mapping[str, Any]) -> Message:
    """Read the message in a payload or record. Raises PermanentError if there is none."""
    try:
        fields = json.loads(stored[MESSAGE_KEY])
        return Message(**{name: fields[name] for name in Message.__slots__})
    except (KeyError, TypeError, ValueError):
        raise PermanentError("the payload is not a Celery message: send jobs of this kind with .delay()") from None
