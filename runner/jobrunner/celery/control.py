"""Remote control: revocations are stored for the runners to find, questions are answered, and the rest is refused."""

import json
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from typing import Any, Final, NamedTuple, NoReturn

from celery import states
from celery.app import control
from kombu.utils.functional import maybe_list

from jobrunner.celery import inspection, internals
from jobrunner.celery.current import Run, current_run, inherited_tenant
from jobrunner.celery.db import Database
from jobrunner.celery.messages import task_ids

KEPT: Final = timedelta(days=400)  # a task may be due far in the future
INSTEAD: Final = frozendict(
    purge="jobrunner jobs cancel",
    rate_limit="mdm.set_job_kind with max_rate",
    shutdown="SIGTERM",
    cancel_consumer="jobrunner pause",
    add_consumer="--queues",
)


class Revocation(NamedTuple):
    """A request not to run a task."""

    signal: int | None  # with which to terminate it, if it is running
    at: datetime


class Control(control.Control):
    """`app.control`."""

    def __init__(self, app: Any, database: Database, namespace: str | None) -> None:
        self.app = app  # the base class would read the configuration, for a mailbox that we do not need
        self._database = database
        self._namespace = namespace

    @property
    def mailbox(self) -> NoReturn:
        """Refuse `celery worker`, which asks for this before anything else of the broker."""
        internals.refuse_broker()

    def broadcast(
        self,
        command: str,
        arguments: Any = None,
        destination: Any = None,
        connection: Any = None,
        reply: bool = False,
        timeout: float | None = None,
        limit: int | None = None,
        callback: Callable[[Any], None] | None = None,
        **options: Any,
    ) -> Any:
        arguments = {**(arguments or {}), **options}
        if command in inspection.QUESTIONS:
            replies = inspection.answer(self.app, self._database, self._namespace, command, arguments, destination)
            replies = replies[: limit or None]
        elif command == "revoke":
            revoked = [str(each) for each in maybe_list(arguments["task_id"]) or ()]
            with self._database.connections.many_writes():
                replies = [{"jobrunner": {"ok": self._revoke_ids(revoked, arguments)}}]
        elif command == "revoke_by_stamped_headers":
            replies = [{"jobrunner": {"ok": self._revoke_stamps(arguments)}}]
        else:
            _refuse(command)
        if not reply:
            return None
        if callback:
            for each in replies:
                callback(each)
        return replies

    def purge(self, connection: Any = None) -> NoReturn:
        _refuse("purge")

    discard_all = purge

    def _revoke_ids(self, revoked: list[str], arguments: Mapping[str, Any]) -> str:
        content = _content(arguments)
        run = current_run()
        # Celery revokes the body of a failed chord. It was never sent, and a replay must still be able to send it.
        unsent = set(task_ids(run.followers)) if run and run.follows_message else set()
        revoked = [each for each in revoked if each not in unsent]
        found, of_login = self._database.locate(revoked) if revoked else ([], None)
        for task_id in revoked:
            places = [each for each in found if each.id == task_id]
            for tenant_id in _tenants({each.tenant_id for each in places} or of_login):
                self._database.put(revocation_name(task_id), content, KEPT.total_seconds(), tenant_id)
            goes_on = any(each.is_running for each in places) and not arguments.get("terminate")
            if not goes_on:
                self._mark_as_revoked(task_id)
        return f"tasks {', '.join(revoked)} flagged as revoked"

    def _mark_as_revoked(self, task_id: str) -> None:
        """A delayed task would look pending until it is due."""
        if self.app.backend.get_state(task_id) in (states.PENDING, states.RETRY):
            self.app.backend.mark_as_revoked(task_id, "revoked")

    def _revoke_stamps(self, arguments: Mapping[str, Any]) -> str:
        headers = arguments["headers"]
        stamps = headers if isinstance(headers, Mapping) else dict(each.split("=", 1) for each in headers)
        content = _content(arguments)
        for tenant_id in _tenants(self._database.locate([])[1]):
            for name in _stamp_names(stamps):
                self._database.put(name, content, KEPT.total_seconds(), tenant_id)
        return f"headers {stamps} flagged as revoked{'' if arguments.get('terminate') else ', but not terminated'}"


def find_revocation(database: Database, run: Run) -> Revocation | None:
    """Return the latest of a task's strongest revocations, by its ID or its stamps."""
    names = [revocation_name(run.message.id), *_stamp_names(run.message.headers.get("stamps") or {})]
    found = []
    for content in database.revocations(names, run.tenant_id):
        text, terminate, signal = json.loads(content)
        at = datetime.fromisoformat(text)
        # As in Celery, a revocation also catches a task that is sent soon afterwards, such as the next of a chain.
        if run.job.created_at < at + timedelta(seconds=internals.REVOKE_SECONDS):
            found.append(Revocation(internals.signal_number(signal) if terminate else None, at))
    return max(found, key=lambda each: (each.signal is not None, each.at), default=None)


def _content(arguments: Mapping[str, Any]) -> bytes:
    number = internals.signal_number(arguments.get("signal"))
    return json.dumps([datetime.now(UTC).isoformat(), bool(arguments.get("terminate")), number]).encode()


def _tenants(known: Any) -> list[str | None]:
    """A task revokes only those of its own tenant. A revocation without a tenant applies to all."""
    own = inherited_tenant()
    return [own] if own else list(known or [None])


def revocation_name(task_id: str) -> str:
    return f"celery-revoked-{task_id}"


def _stamp_names(stamps: Mapping[str, Any]) -> list[str]:
    pairs = (f"{header}={stamp}" for header, values in stamps.items() for stamp in maybe_list(values) or ())
    return [f"celery-revoked-stamp-{sha256(pair.encode(errors='replace')).hexdigest()}" for pair in pairs]


def _refuse(command: str) -> NoReturn:
    instead = INSTEAD.get(command, "jobs.counts(), `jobrunner status` or the dashboard")
    raise NotImplementedError(f"runners do not take Celery's remote control command {command}: use {instead}")
