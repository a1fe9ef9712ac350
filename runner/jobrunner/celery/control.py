"""Remote control: revocations are stored for the runners to find, and most other commands are refused."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from typing import Any, Final, NamedTuple, NoReturn

from celery import states
from celery.app import control
from kombu.utils.functional import maybe_list

from jobrunner.celery import internals
from jobrunner.celery.db import Database
from jobrunner.celery.messages import Message
from jobrunner.job import Job

KEPT: Final = timedelta(days=400)  # a task may be due far in the future
# As in Celery, a revocation also catches a task that is sent soon afterwards, such as the next of a chain.
ALSO_FOR_NEW_TASKS: Final = timedelta(hours=3)
INSTEAD: Final = {
    "purge": "jobrunner jobs stop",
    "rate_limit": "mdm.set_job_kind with max_rate",
    "shutdown": "SIGTERM",
    "cancel_consumer": "jobrunner pause",
    "add_consumer": "--queues",
}


class Revocation(NamedTuple):
    """A request not to run a task."""

    terminate: bool
    signal: str | None


class Control(control.Control):
    """`app.control`."""

    def __init__(self, app: Any, database: Database) -> None:
        self.app = app  # the base class would read the configuration, for a mailbox that we do not need
        self._database = database

    @property
    def mailbox(self) -> NoReturn:
        """Refuse `celery worker`, which asks for this before anything else of the broker."""
        internals.refuse_broker()

    def broadcast(self, command: str, arguments: Any = None, *args: Any, reply: bool = False, **options: Any) -> Any:
        if command == "ping":
            count = self._database.count_runners(None)
            return [{f"jobrunner@{number}": {"ok": "pong"}} for number in range(1, count + 1)]
        if command == "revoke":
            answer = self._revoke_ids([str(each) for each in maybe_list(arguments["task_id"])], arguments)
        elif command == "revoke_by_stamped_headers":
            self._store(_stamp_names(arguments["headers"]), arguments)
            ending = "" if arguments.get("terminate") else ", but not terminated"
            answer = f"headers {arguments['headers']} flagged as revoked{ending}"
        else:
            _refuse(command)
        return [{"jobrunner": {"ok": answer}}] if reply else None

    def purge(self, connection: Any = None) -> NoReturn:
        _refuse("purge")

    discard_all = purge

    def _revoke_ids(self, task_ids: list[str], arguments: Mapping[str, Any]) -> str:
        self._store(map(_name, task_ids), arguments)
        for task_id in task_ids:  # a delayed task would look pending until it is due
            if self.app.backend.get_state(task_id) in (states.PENDING, states.RETRY):
                self.app.backend.mark_as_revoked(task_id, "revoked")
        return f"tasks {', '.join(task_ids)} flagged as revoked"

    def _store(self, names: Iterable[str], arguments: Mapping[str, Any]) -> None:
        terminate = bool(arguments.get("terminate"))
        content = json.dumps([datetime.now(UTC).isoformat(), terminate, arguments.get("signal")]).encode()
        for name in names:
            self._database.put(name, content, KEPT.total_seconds())


def find_revocation(database: Database, job: Job, message: Message) -> Revocation | None:
    """Return the strongest revocation of a task, by its ID or its stamps. One tenant cannot revoke another's."""
    found = []
    for value in database.get([_name(message.id), *_stamp_names(message.headers.get("stamps") or {})]).values():
        at, terminate, signal = json.loads(value.content or b"")
        is_in_time = job.created_at < datetime.fromisoformat(at) + ALSO_FOR_NEW_TASKS
        if is_in_time and value.tenant_id in (None, str(job.tenant_id)):
            found.append(Revocation(terminate, signal))
    return max(found, key=lambda each: each.terminate, default=None)


def _name(task_id: str) -> str:
    return f"celery-revoked-{task_id}"


def _stamp_names(stamps: Mapping[str, Any]) -> list[str]:
    pairs = (f"{header}={stamp}" for header, values in stamps.items() for stamp in maybe_list(values) or ())
    return [f"celery-revoked-stamp-{sha256(pair.encode(errors='replace')).hexdigest()}" for pair in pairs]


def _refuse(command: str) -> NoReturn:
    instead = INSTEAD.get(command, "jobs.counts(), `jobrunner status` or the dashboard")
    raise NotImplementedError(f"runners do not take Celery's remote control command {command}: use {instead}")
