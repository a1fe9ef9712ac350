"""Reads the notice of a task whose job was cancelled, discarded or expired. mdm._notify_celery enqueues it."""

from dataclasses import dataclass
from typing import Final

from jobrunner.celery import messages
from jobrunner.celery.db import Database
from jobrunner.celery.messages import Message
from jobrunner.celery.namespaces import qualified
from jobrunner.errors import PermanentError
from jobrunner.model.job import Job

QUEUE: Final = "celery.cancelled"
MESSAGE_KEY: Final = "call"  # under its usual key, a notice would count as a task
SETTINGS: Final = {
    "queue": QUEUE,
    "priority": 1_000_000,  # last, or a flood that has been cancelled would still hold up new tasks
    "redact": [MESSAGE_KEY],
    "description": "Marks cancelled Celery tasks as revoked",
}
KEPT_SECONDS: Final = 7 * 24 * 3600.0


@dataclass(frozen=True, slots=True)
class Notice:
    """A task's job that has ended without an outcome."""

    message: Message
    job_id: int
    lease_no: int | None  # if it was running


def kind_of(namespace: str | None) -> str:
    return f"celery:{qualified(namespace, QUEUE)}"


def read(job: Job) -> Notice:
    """Raises PermanentError for a job that is no notice."""
    context = job.context or {}
    if "reaction_to" not in context:
        raise PermanentError("only the queue enqueues jobs of this kind: cancel the task's job, or call revoke()")
    message = messages.load({messages.MESSAGE_KEY: job.payload.get(MESSAGE_KEY)})
    return Notice(message, context["reaction_to"], context.get("lease_no"))


def take_report(database: Database, job_id: int, lease_no: int, tenant_id: str | None) -> bool:
    """Return True to the first who asks: the runner that was running a cancelled task, or the one with its notice."""
    return database.put(f"celery-cancelled-{job_id}-{lease_no}", b"", KEPT_SECONDS, tenant_id, is_final=True)
