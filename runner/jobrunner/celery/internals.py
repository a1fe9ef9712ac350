"""Everything that relies on undocumented parts of Celery and Kombu. Check this file before allowing a new version."""

from __future__ import annotations

import functools
import logging
import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from time import monotonic
from typing import Any, Final, NoReturn

import celery
import kombu
from billiard.einfo import ExceptionInfo
from celery import _state, signals, states
from celery.app import trace
from celery.exceptions import Reject, Retry, TimeLimitExceeded, WorkerLostError
from celery.platforms import signals as signal_names
from celery.utils.functional import _regen
from celery.utils.nodenames import default_nodename
from celery.worker import state as worker_state
from kombu import compression, serialization
from kombu.common import Broadcast
from kombu.transport import virtual
from kombu.transport.virtual.exchange import TopicExchange
from kombu.utils.imports import symbol_by_name

from jobrunner.celery.messages import Message
from jobrunner.errors import PermanentError, UsageError

OLDEST: Final = (5, 4)  # these two are also in pyproject.toml
NEWEST: Final = (5, 7)
# Arguments of Producer.publish that only concern a broker. All others are properties of the message.
BROKER_OPTIONS: Final = frozenset({"retry", "retry_policy", "declare", "timeout", "confirm_timeout"})


def require_supported(app: Any) -> None:
    """Raise TypeError unless this is a Celery application, and UsageError for a version that we have not tested."""
    if not isinstance(app, celery.Celery):
        raise TypeError(f"attach takes a Celery application, got a {type(app).__name__}")
    if not OLDEST <= tuple(celery.VERSION[:2]) <= NEWEST:
        oldest, newest = (".".join(map(str, each)) for each in (OLDEST, NEWEST))
        raise UsageError(f"Celery {celery.__version__} is not supported: install a version from {oldest} to {newest}")


def import_tasks(app: Any) -> None:
    app.loader.import_default_modules()
    app.finalize(auto=True)
    app.conf.beat_schedule  # noqa: B018 - loads the configuration, whose signals may add periodic tasks


@functools.cache
def hostname() -> str:
    return str(default_nodename(None))


def forbid_waiting_in_tasks() -> None:
    """Make `.get()` in a task raise, as in a prefork child: this process may be the only one to run the other."""
    _state._set_task_join_will_block(True)


def is_eager(task: Any) -> bool:
    return bool(task.request.is_eager)


def is_lazy(results: Any) -> bool:
    return isinstance(results, _regen)


def has_default_strategy(task: Any) -> bool:
    return bool(task.Strategy == celery.Task.Strategy)


def result_meta(backend: Any, task_id: str, result: Any, state: str, traceback: Any, request: Any) -> dict[str, Any]:
    meta = backend._get_result_meta(result=result, state=state, traceback=traceback, request=request)
    return {**meta, "task_id": str(task_id)}


# -- in place of the broker


def refuse_broker(*args: Any, **kwargs: Any) -> NoReturn:
    raise UsageError(
        "this Celery application has no broker, so `celery worker`, events and Kombu's own messages do not work:"
        " run its tasks with `jobrunner`"
    )


class _Channel(virtual.Channel):
    basic_publish = basic_consume = basic_get = queue_declare = queue_purge = refuse_broker


class _Transport(virtual.Transport):
    """Connects to nothing. `celery beat` and health checks open a connection, but send through `_Producer`."""

    Channel = _Channel
    driver_type = driver_name = "jobrunner"


class _Producer(kombu.Producer):
    def __init__(self, connection: Any, publish: Callable[..., None]) -> None:
        super().__init__(connection, auto_declare=False)
        self._publish_task = publish

    def publish(self, body: Any, headers: Any = None, exchange: Any = None, routing_key: str = "", **rest: Any) -> None:
        if isinstance(body, dict) and body.get("type") == "task-sent":
            return  # an event for Flower; runners warn of the setting
        if "declare" not in rest or "retry_policy" not in rest:
            refuse_broker()
        self._publish_task(body, headers or {}, exchange, routing_key, **rest)


def replace_broker(app: Any, publish: Callable[..., None], control: Any) -> None:
    """Send the application's tasks to `publish`, whatever its configuration and environment say about a broker."""

    def connect(*args: Any, **kwargs: Any) -> Any:
        return kombu.Connection(transport=_Transport)

    producer = _Producer(connect(), publish)
    app._connection = connect
    app._pool = None
    app.producer_or_acquire = app.default_producer = lambda given=None: nullcontext(producer)
    app.control = control


def replace_backend(app: Any, make_ours: Callable[[], Any], check_wait: Callable[..., None]) -> None:
    """Use our backend unless the application has one, and call `check_wait` before each wait for results."""
    make_theirs = app._get_backend

    def make() -> Any:
        named = app.backend_cls or app.conf.result_backend
        is_ours = not named or (isinstance(named, str) and named.partition(":")[0] in ("rpc", "disabled"))
        backend = make_ours() if is_ours else make_theirs()
        check = functools.partial(
            check_wait, is_ready=lambda task_id: backend.get_state(task_id) in states.READY_STATES, is_ours=is_ours
        )
        wait_for_one, wait_for_many = backend.wait_for_pending, backend.iter_native

        def wait_for_pending(result: Any, *args: Any, **kwargs: Any) -> Any:
            check([result.id])
            return wait_for_one(result, *args, **kwargs)

        def iter_native(result: Any, *args: Any, **kwargs: Any) -> Any:
            check([each.id for each in result.results])
            return wait_for_many(result, *args, **kwargs)

        backend.wait_for_pending = wait_for_pending
        backend.iter_native = iter_native
        return backend

    app._get_backend = make
    app._backend_cache = None
    vars(app._local).pop("backend", None)


def on_beat_start(app: Any, call: Callable[[], None]) -> None:
    """Call a function when `celery beat` starts for this application."""

    def started(sender: Any, **_: Any) -> None:
        if sender.app is app:
            call()

    app._jobrunner_beat_receiver = started  # the signal holds it weakly
    signals.beat_init.connect(started)


def serialize(body: Any, headers: dict[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a `Message` that Kombu's producer would compute."""
    properties = {name: value for name, value in options.items() if name not in BROKER_OPTIONS}
    content_type, encoding, data = serialization.dumps(body, properties.pop("serializer", None))
    if method := properties.pop("compression", None):
        data, headers["compression"] = compression.compress(data, method)
    if properties.get("expiration") is not None:
        properties["expiration"] = str(int(properties["expiration"] * 1000))
    return {
        "headers": headers,
        "properties": properties,
        "body": data,
        "content_type": content_type,
        "content_encoding": encoding,
    }


# -- routes


def route(app: Any, task_name: str) -> tuple[Any, str | None]:
    """Return the exchange and routing key of a call without arguments or options."""
    task = app.tasks.get(task_name)
    own = {name: value for name in ("queue", "exchange", "routing_key") if (value := getattr(task, name, None))}
    found = app.amqp.router.route(own, task_name, (), {}, task)
    if found.get("exchange") and found.get("routing_key"):
        return found["exchange"], found["routing_key"]
    queue = found.get("queue") or app.amqp.default_queue
    if queue.exchange.type == "direct":
        return "", queue.name
    return queue.exchange, found.get("routing_key") or queue.routing_key


def configured_queues(app: Any) -> Iterator[Any]:
    """Yield the queues in `task_queues` and in the dicts of `task_routes`, as names or objects."""
    yield app.conf.task_default_queue
    yield from app.conf.task_queues or ()
    for router in app.amqp.routes:
        for found in (*getattr(router, "map", {}).values(), *getattr(router, "patterns", {}).values()):
            if queue := found.get("queue") if isinstance(found, Mapping) else found:
                yield queue


def broadcast_queues(app: Any) -> list[str]:
    return [queue.alias for queue in app.amqp.queues.values() if isinstance(queue, Broadcast)]


def bound_queues(app: Any, exchange_name: str, routing_key: str) -> list[str]:
    """Return the queues that an exchange delivers this routing key to."""

    def matches(binding: Any) -> bool:
        if binding.exchange is None or binding.exchange.name != exchange_name:
            return False
        if binding.exchange.type == "topic":
            return bool(re.match(TopicExchange(None).key_to_pattern(binding.routing_key), routing_key))
        return bool(binding.exchange.type == "fanout" or binding.routing_key == routing_key)

    queues = [queue for queue in app.amqp.queues.values() if not isinstance(queue, Broadcast)]
    return [queue.name for queue in queues if any(map(matches, [queue, *queue.bindings]))]


def has_amqp_priorities(app: Any, queue_name: str) -> bool:
    queue = app.amqp.queues.get(queue_name)
    arguments = getattr(queue, "queue_arguments", None) or {}
    has_maximum = app.conf.task_queue_max_priority or getattr(queue, "max_priority", None)
    return bool(has_maximum or "x-max-priority" in arguments or arguments.get("x-queue-type") == "quorum")


# -- in place of the worker


class Worker:
    """The sender of a worker's signals, with the attributes that receivers commonly read."""

    pool_cls = "solo"  # Celery's Django support would close a connection pool after each task of a prefork child

    def __init__(self, app: Any, concurrency: int = 1) -> None:
        self.app = app
        self.hostname = hostname()
        self.concurrency = concurrency


@dataclass(frozen=True, slots=True)
class Ending:
    """What Celery has made of a delivery. It has stored the state, sent the signals and called the callbacks."""

    result: Any = None
    summary: str = ""  # of the result
    error: BaseException | None = None
    is_retry: bool = False
    is_requeued: bool = False


class Delivery:
    """Takes a message through the task's `Request`, as Celery's consumer and pool do."""

    def __init__(self, app: Any, message: Message, *, is_redelivered: bool) -> None:
        self._app = app
        self._task = task = app.tasks[message.task]
        self._is_requeued = False
        self._request = symbol_by_name(task.Request)(
            _received(app, message, is_redelivered),
            app=app,
            task=task,
            hostname=hostname(),
            on_reject=self._rejected,
            utc=app.uses_utc_timezone(),
        )
        hard, soft = self._request.time_limits
        self.time_limit: float | None = hard or task.time_limit or app.conf.task_time_limit
        self.soft_time_limit: float | None = soft or task.soft_time_limit or app.conf.task_soft_time_limit
        self.acks_late = bool(task.acks_late)

    def receive(self) -> Ending | None:
        """Announce the task. Returns its ending if it has expired."""
        request = self._request
        if _RECEIVED_LOGGER.isEnabledFor(logging.INFO):
            about = {"id": request.id, "name": request.name, "args": request.argsrepr, "kwargs": request.kwargsrepr}
            about["eta"] = request.eta
            _RECEIVED_LOGGER.info(trace.LOG_RECEIVED, about, extra={"data": about})
        if request.expires and request.revoked():
            worker_state.revoked.discard(request.id)  # or this process alone would refuse the ID from now on
            return Ending("expired")
        if signals.task_received.receivers:
            signals.task_received.send(sender=Worker(self._app), request=request)
        return None

    def execute(
        self,
        around_body: Callable[[Any], AbstractContextManager[None]],
        around_replace: Callable[[], AbstractContextManager[None]],
    ) -> Ending:
        """Run the task. The two functions surround its own function and its `on_replace`, from now on."""
        request = self._request
        request.on_accepted(os.getpid(), monotonic())
        context = {**request.request_dict, "is_eager": False, **(request._payload[2] or {})}
        tracer = _tracer(self._app, self._task, around_body, around_replace)
        try:
            returned, info, seconds, summary = tracer(request.id, request.args, request.kwargs, context)
        except Reject as rejection:  # from a hook such as on_success
            returned, info = ExceptionInfo(), trace.TraceInfo(states.REJECTED, rejection)
        except (SystemExit, KeyboardInterrupt, MemoryError) as error:  # each would have ended a prefork child
            return self.lose(f"the task raised {type(error).__name__}")
        if info is None:
            request.on_success((False, summary, seconds))
            is_ignored = context.get("ignore_result") or self._task.ignore_result
            return Ending() if is_ignored else Ending(returned, summary or "")
        request.on_failure(returned, return_ok=True)
        if info.state == states.IGNORED:
            return Ending()
        if isinstance(info.retval, Retry):
            return Ending(error=info.retval.exc, is_retry=True)
        return Ending(error=info.retval, is_requeued=self._is_requeued)

    def revoke(self, *, terminated: bool = False, signal: str | None = None) -> Ending:
        reason = "terminated" if terminated else "revoked"
        number = signal_names.signum(signal or "SIGTERM") if terminated else None
        self._request._announce_revoked(reason, terminated, number, False)
        return Ending(reason)

    def note_soft_time_limit(self) -> None:
        self._request.on_timeout(True, self.soft_time_limit)

    def time_out(self) -> Ending:
        error = TimeLimitExceeded(self.time_limit)
        self._request.on_timeout(False, self.time_limit)
        return Ending(error=error, is_requeued=self._is_requeued)

    def lose(self, cause: str = "its process ended while the task ran") -> Ending:
        """Fail the task as if its prefork child had died. `retry_on_worker_lost` may send a retry instead."""
        request = self._request
        request.acknowledge()
        if getattr(request, "_success_was_stored", lambda: False)():
            self.abandon()
            return Ending()
        try:
            raise WorkerLostError(f"Worker exited prematurely: {cause}.")
        except WorkerLostError as error:
            task = self._task
            if self.acks_late and task.reject_on_worker_lost and not getattr(task, "retry_on_worker_lost", False):
                # `on_failure` would take it for requeued, and report nothing.
                task.backend.mark_as_failure(request.id, error, None, request._context, request.store_errors)
            request.on_failure(ExceptionInfo())
            return Ending(error=error, is_retry=True)

    def abandon(self) -> None:
        worker_state.task_ready(self._request)

    def _rejected(self, logger: Any, errors: Any, requeue: bool) -> None:
        self._is_requeued = requeue


_RECEIVED_LOGGER: Final = logging.getLogger("celery.worker.strategy")


def _received(app: Any, message: Message, is_redelivered: bool) -> Any:
    """Decode a message as Kombu's consumer does. Raises PermanentError for content that is refused or unreadable."""
    received = kombu.Message(
        message.body,
        content_type=message.content_type,
        content_encoding=message.content_encoding,
        headers=message.headers,
        properties=message.properties,
        delivery_info={**message.delivery_info, "redelivered": is_redelivered},
        accept=serialization.prepare_accept_content(app.conf.accept_content),
    )
    try:
        received.decode()
    except Exception as error:
        remedy = "check accept_content and the task's serializer, then replay"
        raise PermanentError(f"the message cannot be read: {type(error).__name__}: {error}: {remedy}") from error
    return received


def _tracer(
    app: Any,
    task: Any,
    around_body: Callable[[Any], AbstractContextManager[None]],
    around_replace: Callable[[], AbstractContextManager[None]],
) -> Any:
    if "_jobrunner_tracer" not in vars(task):
        trace._install_stack_protection()  # or a custom __call__ would hide the request from its task
        task.run = _within(lambda: around_body(task), task.run)
        task.on_replace = _within(around_replace, task.on_replace)
        task._jobrunner_tracer = trace.build_tracer(task.name, task, app.loader, hostname(), app=app)
    return task._jobrunner_tracer


def _within(enter: Callable[[], AbstractContextManager[None]], function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        with enter():
            return function(*args, **kwargs)

    return call
