"""The `dead` argument of an `on_death` handler."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal


@dataclass(frozen=True, slots=True)
class DeadJob:
    """A job that has died or expired. The handler's own job has the same tenant.

    Attributes:
        id: The number that `enqueue` returned.
        job_kind: The name of its kind.
        payload: Its arguments as JSON values, with "[redacted]" for those that its kind redacts. A payload of over
            1 MiB keeps only the arguments of up to 1 KiB.
        error: Its last error.
        cause: How its last attempt ended, or "expired" if it never started.

    Example:
        @send_mail.on_death
        def mail_failed(dead: DeadJob):
            print(dead.payload["to"], dead.cause, dead.error)
    """

    id: int
    job_kind: str
    payload: dict[str, Any]
    error: str
    cause: Literal["error", "timeout", "crash", "expired"]
