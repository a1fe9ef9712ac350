"""Turns the messages that Celery sends into jobs."""

import json
import logging
import threading
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager
from functools import partial
from inspect import isawaitable, iscoroutine
from typing import Any, Final, NamedTuple
from uuid import UUID

from celery import exceptions
from kombu.exceptions import EncodeError, OperationalError
from kombu.utils.functional import retry_over_time

from jobrunner.api.kind import OBSERVERS, Kind, send_jobs
from jobrunner.celery import internals, leftovers
from jobrunner.celery.arguments import shown_args, shown_kwargs
from jobrunner.celery.chords import Chords
from jobrunner.celery.connections import is_outage
from jobrunner.celery.current import Phase, Run, current_run, inherited_tenant
from jobrunner.celery.db import ENQUEUE, Database
from jobrunner.celery.messages import MESSAGE_KEY, Message, Outgoing, is_built_in, signature_options, task_ids
from jobrunner.celery.namespaces import checked_namespace
from jobrunner.celery.routing import Routing, attribute
from jobrunner.client.frameworks import with_trace
from jobrunner.client.server_error import server_error
from jobrunner.errors import NO_SCHEMA, UNKNOWN_KIND, UsageError
from jobrunner.execution.outcome import clean
from jobrunner.model.settings import Options, columns
from jobrunner.payload.encoding import dump
from jobrunner.process.logs import event, fields_in_messages

# An idempotency key is missing because a task that it swallowed would leave its result pending forever.
JOB_OPTIONS: Final = ("lock_key", "tenant_id", "context", "transactional", "namespace")
POLICY_OPTIONS: Final = ("max_retries", "interval_start", "interval_step", "interval_max")
REMEMBERED_TASKS: Final = 10_000
SENT_AT: Final = "jobrunner_sent_at"  # an option of periodic tasks: they take the place in their queue of this time


class NotSent(EncodeError):
    """A follower cannot be enqueued. Every version of Celery answers this base class by failing the task."""


class FutileWait(exceptions.TimeoutError, RuntimeError):
    """A wait for a result could only have timed out. Callers that expect that from Celery carry on."""


class Enqueue(NamedTuple):
    """A job that was enqueued in a caller's transaction."""

    job_id: int
    xid: str
    tenant_id: str | None
    thread: threading.Thread


class Publisher:
    """Takes the place of the broker for one application."""

    def __init__(
        self,
        app: Any,
        database: Database,
        routing: Routing,
        chords: Chords,
        kinds: Callable[[], Mapping[str, Kind[..., Any]]],
    ) -> None:
        self._app = app
        self._database = database
        self._connections = database.connections
        self._routing = routing
        self._chords = chords
        self._kinds = kinds
        self._joined: OrderedDict[str, Enqueue] = OrderedDict()  # by the IDs of the tasks that depend on each
        self._lock = threading.Lock()
        self._has_warned_of_wait = False

    def publish(self, body: Any, headers: dict[str, Any], exchange: Any, routing_key: str, **options: Any) -> None:
        """Enqueue a task, or leave it to the running one: as its retry, or to commit with its outcome."""
        if "task" not in headers:
            raise UsageError("task_protocol 1 is not supported: remove that setting")
        leftovers.note_sent(headers["id"])
        values = self._chords.take_values()
        run = current_run()
        is_retry = run is not None and run.message.is_retried_by(headers)
        queue = self._routing.queue_of(exchange, routing_key)
        is_routed = options.pop(internals.IS_ROUTED, False)
        sent_at = options.pop(SENT_AT, None)
        job_options = self._job_options(headers["task"], body, options.pop("job_options", None), is_retry=is_retry)
        namespace = checked_namespace(job_options.pop("namespace", self._routing.namespace))
        kinds = self._routing.candidates(headers["task"], queue, namespace, is_routed=is_routed)
        may_join = job_options.pop("transactional", True)
        if body[2].get("chord") and headers.get("group"):
            values += self._chords.values_of_member(headers["group"], may_join=may_join)
        if (priority := self._routing.priority_of(options.get("priority"), queue)) is not None:
            job_options["priority"] = priority
        message = Message(
            delivery_info={"exchange": getattr(exchange, "name", exchange), "routing_key": routing_key},
            queue=queue,
            options=job_options,
            **internals.serialize(body, headers, options),
        )
        outgoing = Outgoing(message, {**self._job_of(message, body, sent_at), "kinds": kinds, "values": values})
        self._database.note_sent(message.id, job_options.get("tenant_id"))
        if run and is_retry:
            run.retry = outgoing
        elif run and run.phase is Phase.COLLECTING:
            run.outbox.append(partial(self.enqueue, outgoing))
        else:
            try:
                if may_join and not _adds_to_chord(run, message) and self._connections.shared() is None:
                    self._enqueue_with_caller(outgoing, body[2], options)
                else:
                    self.enqueue(outgoing, options)
            except Exception as error:
                leftovers.explain_memory_broker(self._app, error)
                raise

    def enqueue(self, outgoing: Outgoing, options: Mapping[str, Any] | None = None) -> None:
        """Store a job outside the caller's transaction. It is stored at most once, so a lost answer raises."""

        def send() -> None:
            with self._connect(options or {}) as connection:
                self._send(connection, outgoing)

        try:
            self._connections.with_new_role(send)
        except Exception as error:
            if is_outage(error) and self._connections.shared() is None:
                raise OperationalError(str(error)) from error  # applications catch this when their broker is down
            raise

    def refuse_endless_wait(
        self, task_ids: Iterable[str], is_ready: Callable[[str], bool], *, is_ours: bool, has_timeout: bool
    ) -> None:
        """Raise RuntimeError if one of these results cannot arrive during the wait. With a timeout it is FutileWait."""
        reason = self._why_no_result(list(task_ids), is_ready, is_ours=is_ours)
        if reason is None:
            return
        if not has_timeout:
            raise RuntimeError(reason)
        if not self._has_warned_of_wait:  # the caller probably catches the error, and may try again forever
            self._has_warned_of_wait = True
            with fields_in_messages():
                event(logging.WARNING, "celery_wait_cannot_succeed", reason=reason)
        raise FutileWait(reason)

    def _why_no_result(self, task_ids: list[str], is_ready: Callable[[str], bool], *, is_ours: bool) -> str | None:
        one_by_xid = {each.xid: (each, task_id) for task_id in task_ids if (each := self._joined.get(task_id))}
        for enqueue, task_id in one_by_xid.values():
            with self._database.polling():
                fate = self._database.fate_of_enqueue(enqueue.job_id, enqueue.xid, enqueue.tenant_id)
            if fate == "open" and enqueue.thread is threading.current_thread() and not is_ready(task_id):
                return (
                    f"task {task_id} cannot start until your transaction commits: commit before .get(), or send it"
                    ' with job_options={"transactional": False}'
                )
            if fate == "hidden" and is_ours:
                return (
                    f"the result of task {task_id} is hidden, because this connection does not act for its tenant:"
                    " see docs/reference/celery.md#tenants-and-secrets"
                )
            if fate == "gone" and not is_ready(task_id):
                return f"task {task_id} will never run: it was rolled back, or its job was deleted"
        if is_ours and self._database.has_fixed_snapshot() and not all(map(is_ready, task_ids)):
            return "this transaction's isolation level hides new results: call .get() outside it"
        return None

    # -- the job

    def _job_options(self, task_name: str, body: Any, of_call: Any, *, is_retry: bool) -> dict[str, Any]:
        """Merge what a task inherits, its `job_options` and those of the call."""
        run = current_run()
        inherited = {"tenant_id": inherited_tenant()}
        of_task = attribute(self._app.tasks.get(task_name), "job_options")
        layers = [inherited, of_task(*body[0], **body[1]) if callable(of_task) else of_task, of_call]
        if run and is_retry:
            first = {name: value for name, value in run.message.options.items() if name in JOB_OPTIONS}
            layers = [first, layers[1], inherited, of_call]
        options: dict[str, Any] = {}
        for given in layers:
            if not isinstance(given, Mapping | None) or set(given or ()) - set(JOB_OPTIONS):
                raise TypeError(f"job_options of {task_name} must be a dict with some of {', '.join(JOB_OPTIONS)}")
            options |= given or {}
        tenant_id = _tenant(options.pop("tenant_id"))
        if run and run.follows_message and not run.may_use(tenant_id):
            raise NotSent(
                f"{task_name} would run {f'for tenant {tenant_id}' if tenant_id else 'without a tenant'}, which the"
                " sender of this canvas may not ask for: give it one of the sender's tenants in job_options"
            )
        plain: dict[str, Any] = json.loads(dump(options)) if options else {}
        return {**plain, "tenant_id": tenant_id} if tenant_id else plain

    def _job_of(self, message: Message, body: Any, sent_at: str | None) -> dict[str, Any]:
        """Return the argument of mdm.enqueue_celery_task, without its kinds and values."""
        job = {"payload": self._payload_of(message, body), **columns(message.options, Options)}
        if message.eta and message.seconds_until_due():
            job["available_at"] = message.eta.isoformat()
        elif sent_at:
            job["available_at"] = sent_at
        if any(body[2].values()) or is_built_in(message.task):
            named = [each.get("job_options") for each in signature_options(body[2])]
            tenants = {
                _tenant(each["tenant_id"]) for each in named if isinstance(each, Mapping) and "tenant_id" in each
            }
            run = current_run()
            # A task's own call may pass on the followers that it was sent with.
            is_limited = run is not None and (run.follows_message or any(run.followers.values()))
            job["followers"] = {"tenants": list(tenants), "within": run.read_sender() if run and is_limited else None}
        return with_trace(job)

    def _payload_of(self, message: Message, body: Any) -> dict[str, Any]:
        """All but the message itself is for people."""
        payload: dict[str, Any] = {"task": clean(message.task), "id": clean(message.id), "queue": clean(message.queue)}
        if not is_built_in(message.task):  # whose arguments are those of other tasks, with other things to redact
            args, kwargs = internals.custom_reprs(self._app, message.headers, body)
            payload["args"] = shown_args(self._app.tasks.get(message.task), body[0]) if args is None else clean(args)
            payload["kwargs"] = shown_kwargs(body[1]) if kwargs is None else clean(kwargs)
        return {**payload, MESSAGE_KEY: message.dump()}

    # -- its transaction

    def _enqueue_with_caller(self, outgoing: Outgoing, followers: Any, options: Mapping[str, Any]) -> None:
        transaction = self._connections.callers_transaction()
        if transaction is None:
            self.enqueue(outgoing, options)
            return
        answer = self._send(transaction, outgoing)
        if isawaitable(answer):
            if iscoroutine(answer):
                answer.close()
            raise TypeError(".delay() cannot await an asynchronous connection: let `connection` return None for it")
        enqueue = Enqueue(answer[0], answer[1], outgoing.message.options.get("tenant_id"), threading.current_thread())
        with self._lock:
            self._joined.update(dict.fromkeys([outgoing.message.id, *task_ids(followers)], enqueue))
            while len(self._joined) > REMEMBERED_TASKS:
                self._joined.popitem(last=False)

    def _connect(self, options: Mapping[str, Any]) -> AbstractContextManager[Any]:
        """Follow Celery's `retry` and `retry_policy`. A running task waits for as long as the outage lasts."""

        def connect() -> AbstractContextManager[Any]:
            try:
                return self._connections.for_writing()
            except Exception as error:
                if is_outage(error):
                    raise OperationalError(str(error)) from error
                raise

        if current_run() or not options.get("retry"):
            return self._connections.with_outage_retries(self._connections.for_writing)
        policy = {name: value for name, value in options["retry_policy"].items() if name in POLICY_OPTIONS}
        lent: AbstractContextManager[Any] = retry_over_time(connect, (OperationalError,), errback=_pause, **policy)
        return lent

    def _send(self, transaction: Any, outgoing: Outgoing) -> Any:
        names = [each["kind"] for each in outgoing.job["kinds"]]
        if OBSERVERS:
            for name in self._kinds().keys() & names:
                OBSERVERS[-1].described(self._kinds()[name])
        try:
            return send_jobs(transaction, ENQUEUE, dump(outgoing.job), lambda rows: json.loads(rows[0]))
        except Exception as error:
            if server_error(error).sqlstate in (NO_SCHEMA, UNKNOWN_KIND):
                message = outgoing.message
                error.add_note(
                    f"Task {message.task} in queue {message.queue} needs the kind {names[0]}. Run `migrate` with the"
                    " application's handlers."
                )
            raise


def _adds_to_chord(run: Run | None, message: Message) -> bool:
    """Recognize `self.add_to_chord`. It has counted the member, so a rollback must not remove it."""
    group = message.headers.get("group")
    return run is not None and bool(group) and group == run.message.headers.get("group")


def _pause(error: Exception, intervals: Any, retries: int) -> float:
    return float(next(intervals))


def _tenant(given: Any) -> str | None:
    try:
        return None if given is None else str(UUID(str(given)))
    except ValueError:
        raise ValueError(f"tenant_id of job_options must be a UUID, got {given!r}") from None
