"""Turns the messages that Celery sends into jobs."""

from __future__ import annotations

import json
import threading
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping
from inspect import isawaitable, iscoroutine
from typing import Any, Final, NamedTuple

import psycopg
from kombu.exceptions import OperationalError

from jobrunner.celery import internals
from jobrunner.celery.current import current_run
from jobrunner.celery.db import ENQUEUE_IN_TRANSACTION, Database
from jobrunner.celery.messages import Message
from jobrunner.celery.routing import Routing, attribute
from jobrunner.client.server_error import server_error
from jobrunner.client.transaction import ENQUEUE
from jobrunner.db.backoff import is_transient
from jobrunner.errors import NO_SCHEMA, UNKNOWN_KIND, UsageError
from jobrunner.kind import OBSERVERS, Kind, send_jobs, with_trace
from jobrunner.payload.encoding import dump
from jobrunner.settings import Options, columns

# An idempotency key is missing because a task that it swallowed would leave its result pending forever.
JOB_OPTIONS: Final = ("lock_key", "tenant_id", "context")
REMEMBERED_TASKS: Final = 10_000


class Enqueue(NamedTuple):
    """A job that was enqueued in a caller's transaction."""

    job_id: int
    xid: str
    thread: threading.Thread


class Publisher:
    """Takes the place of the broker for one application."""

    def __init__(self, app: Any, database: Database, routing: Routing, kind_named: Callable[[str], Kind[..., Any]]):
        self._app = app
        self._database = database
        self._routing = routing
        self._kind_named = kind_named
        self._joined: OrderedDict[str, Enqueue] = OrderedDict()  # by the IDs of the tasks that depend on each
        self._lock = threading.Lock()

    def publish(self, body: Any, headers: dict[str, Any], exchange: Any, routing_key: str, **options: Any) -> None:
        """Enqueue a task. The retry of the running one is left to its executor, which can keep it in the same job."""
        if "task" not in headers:
            raise UsageError("task_protocol 1 is not supported: remove that setting")
        args, kwargs, embedded = body
        queue = self._routing.queue_of(exchange, routing_key)
        job_options = self._job_options(headers["task"], args, kwargs, options.pop("job_options", None))
        if (priority := self._routing.priority_of(options.get("priority"), queue)) is not None:
            job_options["priority"] = priority
        message = Message(
            delivery_info={"exchange": getattr(exchange, "name", exchange), "routing_key": routing_key},
            queue=queue,
            options=job_options,
            **internals.serialize(body, headers, options),
        )
        run = current_run()
        if run and message.is_retry_of(run.message):
            run.retry = message
            message.options.update(_chosen(run.message.options) | message.options)
        else:
            self.enqueue(message, followers=_task_ids(embedded))

    def enqueue(self, message: Message, followers: Iterable[str] = ()) -> None:
        """Store a message as a job, in the caller's transaction if there is one."""
        kind = self._routing.kind_of(message.task, message.queue)
        job = {"job_kind": kind, "payload": message.payload(), **columns(message.options, Options)}
        if message.eta:
            job["available_at"] = message.eta.isoformat()
        if OBSERVERS:
            OBSERVERS[-1].described(self._kind_named(kind))
        document = dump(with_trace(job))
        transaction = self._database.callers_transaction()
        try:
            if transaction is None:
                self._enqueue_alone(document)
            else:
                self._enqueue_in(transaction, document, [message.id, *followers])
        except Exception as error:
            if server_error(error).sqlstate in (NO_SCHEMA, UNKNOWN_KIND):
                error.add_note(
                    f"Task {message.task} in queue {message.queue} needs the kind {kind}. Run `migrate` with the"
                    " application's handlers. If only this call names the queue, first add it to task_queues."
                )
            raise

    def refuse_endless_wait(self, task_ids: Iterable[str], is_ready: Callable[[str], bool], *, is_ours: bool) -> None:
        """Raise RuntimeError if waiting for one of these results could only hang."""
        task_ids = list(task_ids)
        one_by_xid = {each.xid: (each, task_id) for task_id in task_ids if (each := self._joined.get(task_id))}
        for enqueue, task_id in one_by_xid.values():
            fate = self._database.fate_of_enqueue(enqueue.job_id, enqueue.xid)
            if fate == "open" and enqueue.thread is threading.current_thread() and not is_ready(task_id):
                raise RuntimeError(f"task {task_id} cannot start until your transaction commits: commit before .get()")
            if fate == "gone" and not is_ready(task_id):
                raise RuntimeError(f"task {task_id} will never run: it was rolled back, or its job was deleted")
        if is_ours and self._database.has_fixed_snapshot() and not all(map(is_ready, task_ids)):
            raise RuntimeError("this transaction's isolation level hides new results: call .get() outside it")

    def _enqueue_alone(self, document: str) -> None:
        try:
            self._database.on_own_connection(lambda connection: send_jobs(connection, ENQUEUE, document, list))
        except psycopg.Error as error:
            if is_transient(error):  # applications catch this one when their broker is down
                raise OperationalError(str(error)) from error
            raise

    def _enqueue_in(self, transaction: Any, document: str, task_ids: Iterable[str]) -> None:
        answer = send_jobs(transaction, ENQUEUE_IN_TRANSACTION, document, lambda rows: json.loads(rows[0]))
        if isawaitable(answer):
            if iscoroutine(answer):
                answer.close()
            raise TypeError(".delay() cannot await an asynchronous connection: let `connection` return None for it")
        enqueue = Enqueue(answer[0], answer[1], threading.current_thread())
        with self._lock:
            self._joined.update(dict.fromkeys(task_ids, enqueue))
            while len(self._joined) > REMEMBERED_TASKS:
                self._joined.popitem(last=False)

    def _job_options(self, task_name: str, args: Any, kwargs: Any, of_call: Any) -> dict[str, Any]:
        """Merge the running job's tenant, the task's `job_options` and those of the call."""
        run = current_run()
        options: dict[str, Any] = {"tenant_id": str(run.job.tenant_id)} if run and run.job.tenant_id else {}
        of_task = attribute(self._app.tasks.get(task_name), "job_options")
        for given in (of_task(*args, **kwargs) if callable(of_task) else of_task, of_call):
            if not isinstance(given, Mapping | None) or set(given or ()) - set(JOB_OPTIONS):
                raise TypeError(f"job_options of {task_name} must be a dict with some of {', '.join(JOB_OPTIONS)}")
            options |= given or {}
        plain: dict[str, Any] = json.loads(dump(options)) if options else {}
        return plain


def _chosen(options: Mapping[str, Any]) -> dict[str, Any]:
    return {name: options[name] for name in JOB_OPTIONS if name in options}


def _task_ids(value: Any) -> Iterator[str]:
    """Yield the IDs in the signatures that a message carries: the rest of its chain, its chord and its callbacks."""
    if isinstance(value, Mapping):
        if isinstance(value.get("task_id"), str):
            yield value["task_id"]
        value = list(value.values())
    if isinstance(value, list | tuple):
        for each in value:
            yield from _task_ids(each)
