"""With delivery.py, all that relies on undocumented parts of Celery and Kombu. Check both for a new version."""

import copy
import functools
import re
import signal
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from typing import Any, Final, NoReturn

import billiard
import celery
import kombu
from amqp.protocol import queue_declare_ok_t
from celery import _state, bootsteps, signals, states
from celery.platforms import signals as signal_names
from celery.utils.functional import _regen
from celery.utils.nodenames import default_nodename
from celery.utils.saferepr import saferepr
from celery.worker import state as worker_state
from kombu import compression, serialization
from kombu.common import Broadcast
from kombu.transport import virtual
from kombu.transport.virtual.exchange import TopicExchange
from kombu.utils.imports import symbol_by_name

from jobrunner.celery.messages import Message
from jobrunner.errors import PermanentError, UsageError
from jobrunner.process.platforms import SIGKILL, SIGUSR1

OLDEST: Final = (5, 4)  # these two are also in pyproject.toml
NEWEST: Final = (5, 7)
# Arguments of Producer.publish that only concern the sending. All others are properties of the message.
SENDING_OPTIONS: Final = frozenset({"retry", "retry_policy", "declare", "timeout", "confirm_timeout"})
IS_ROUTED: Final = "jobrunner_is_routed"  # an option that `mark_routed_calls` adds
DESTINATION_OPTIONS: Final = ("queue", "exchange", "routing_key")
# The attributes of an application that `attach` sets.
REPLACED: Final = (
    *("_connection", "producer_or_acquire", "default_producer", "control"),
    *("_get_backend", "close", "_jobrunner_beat_receiver"),
)
DETACH_REMEDY: Final = "For tests with Celery's own worker or broker, call jobrunner.celery.detach(app) before them."
REVOKE_SECONDS: Final[float] = worker_state.REVOKE_EXPIRES
DEFAULT_REPR_CHARACTERS: Final = 1024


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


def signal_number(name: str | int | None) -> int:
    """Raises ValueError for a signal that does not exist."""
    for known, number in (("KILL", SIGKILL), ("USR1", SIGUSR1)):  # these have a meaning even where they cannot be sent
        if name == number or str(name).upper().removeprefix("SIG") == known:
            return int(number)
    try:
        return int(signal.Signals(signal_names.signum(name or "SIGTERM")))
    except AttributeError, TypeError, ValueError:
        raise ValueError(f"there is no signal {name!r}: use a name such as SIGTERM") from None


def cache_result(result: Any, meta: Mapping[str, Any]) -> None:
    result._maybe_set_cache(meta)


def custom_reprs(app: Any, headers: Mapping[str, Any], body: Any) -> tuple[str | None, str | None]:
    """Return `argsrepr` and `kwargsrepr`, each only if the application has chosen it to hide something."""
    levels = app.conf.get("task_repr_maxlevels", 3)

    def custom(header: str, arguments: Any) -> str | None:
        given = headers.get(header)
        is_default = given == saferepr(arguments, DEFAULT_REPR_CHARACTERS, maxlevels=levels)
        return None if is_default else str(given or "")

    return custom("argsrepr", body[0]), custom("kwargsrepr", body[1])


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
        f" run its tasks with `jobrunner`. {DETACH_REMEDY}"
    )


class _Channel(virtual.Channel):
    basic_publish = basic_consume = basic_get = queue_purge = refuse_broker

    @property
    def client(self) -> NoReturn:
        """The channel of Redis has this. `hasattr` must still answer False."""
        raise AttributeError(
            "this Celery application has no broker, so its channel has no Redis client: read a queue's length with"
            " channel.queue_declare(NAME, passive=True).message_count, and its tasks with app.control.inspect()"
        )

    def queue_declare(self, queue: str = "", *args: Any, **kwargs: Any) -> Any:
        return queue_declare_ok_t(queue, self._size(queue), 0)

    def queue_bind(self, *args: Any, **kwargs: Any) -> None:
        """Routes come from the configuration alone."""

    def _size(self, queue: str) -> int:
        return int(self.connection.queue_length(queue))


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


def replace_broker(app: Any, publish: Callable[..., None], control: Any, queue_length: Callable[[str], int]) -> None:
    """Send the application's tasks to `publish`, whatever its configuration and environment say about a broker."""
    transport = type("Transport", (_Transport,), {"queue_length": staticmethod(queue_length)})

    def connect(*args: Any, **kwargs: Any) -> Any:
        return kombu.Connection(transport=transport)

    producer = _Producer(connect(), publish)
    app._connection = connect
    app._pool = None
    app.producer_or_acquire = app.default_producer = lambda given=None: nullcontext(producer)
    app.control = control


def save_state(app: Any) -> Callable[[], None]:
    """Return a function that gives the application its present broker and result backend back."""
    saved = [
        (vars(owner), name, vars(owner).get(name))
        for owner, names in ((app, REPLACED), (app.amqp, ["Router"]))
        for name in names
    ]

    def restore() -> None:
        signals.beat_init.disconnect(app._jobrunner_beat_receiver)
        for attributes, name, value in saved:
            del attributes[name]
            if value is not None:
                attributes[name] = value
        vars(app.amqp).pop("router", None)
        app._pool = None
        app.amqp._producer_pool = None
        _forget_backend(app)

    return restore


def _forget_backend(app: Any) -> None:
    app._backend_cache = None
    vars(app._local).pop("backend", None)


def own_backend(app: Any) -> Any:
    """Return the result backend that the application has chosen, unless that needs the broker or stores nothing."""
    named = app.backend_cls or app.conf.result_backend
    return None if isinstance(named, str) and named.partition(":")[0] in ("rpc", "disabled") else named or None


def replace_backend(
    app: Any, make_ours: Callable[..., Any], check_theirs: Callable[[str], None], check_wait: Callable[..., None]
) -> None:
    """Use our backend unless the application has one, and call `check_wait` before each wait for results."""
    make_theirs = app._get_backend

    def make() -> Any:
        named = app.backend_cls or app.conf.result_backend
        is_ours = own_backend(app) is None
        if isinstance(named, str) and not is_ours:
            check_theirs(named)
        backend = make_ours(is_wanted=str(named).startswith("rpc")) if is_ours else make_theirs()
        check = functools.partial(
            check_wait, is_ready=lambda task_id: backend.get_state(task_id) in states.READY_STATES, is_ours=is_ours
        )
        wait_for_one, wait_for_many = backend.wait_for_pending, backend.iter_native

        def wait_for_pending(result: Any, *args: Any, **kwargs: Any) -> Any:
            check([result.id], has_timeout=kwargs.get("timeout") is not None)
            return wait_for_one(result, *args, **kwargs)

        def iter_native(result: Any, *args: Any, **kwargs: Any) -> Any:
            check([each.id for each in result.results], has_timeout=kwargs.get("timeout") is not None)
            return wait_for_many(result, *args, **kwargs)

        backend.wait_for_pending = wait_for_pending
        backend.iter_native = iter_native
        return backend

    app._get_backend = make
    _forget_backend(app)


def on_close(app: Any, call: Callable[[], None]) -> None:
    """Call a function when the application is closed, as at the end of its with block."""
    close = app.close

    def close_both() -> None:
        call()
        close()

    app.close = close_both


def on_beat_start(app: Any, call: Callable[[], None]) -> None:
    """Call a function when `celery beat` starts for this application."""

    def started(sender: Any, **_: Any) -> None:
        if sender.app is app:
            call()

    app._jobrunner_beat_receiver = started  # the signal holds it weakly
    signals.beat_init.connect(started)


def serialize(body: Any, headers: dict[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a `Message` that Kombu's producer would compute."""
    properties = {name: value for name, value in options.items() if name not in SENDING_OPTIONS}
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


def received(app: Any, message: Message, *, is_redelivered: bool = False) -> Any:
    """Decode a message as Kombu's consumer does. Raises PermanentError for content that is refused or unreadable."""
    found = kombu.Message(
        message.body,
        content_type=message.content_type,
        content_encoding=message.content_encoding,
        headers=message.headers,
        properties=message.properties,
        delivery_info={**message.delivery_info, "redelivered": is_redelivered},
        accept=serialization.prepare_accept_content(app.conf.accept_content),
    )
    try:
        _, _, _ = found.decode()
    except Exception as error:
        remedy = "check accept_content and the task's serializer, then replay"
        raise PermanentError(f"the message cannot be read: {type(error).__name__}: {error}: {remedy}") from error
    return found


def decode(app: Any, message: Message) -> Any:
    """Return a message's arguments, keyword arguments and followers. Raises PermanentError."""
    return received(app, message).payload


# -- routes


def mark_routed_calls(app: Any) -> None:
    """Add IS_ROUTED to the calls that name a destination or have a route. Celery gives the rest the default queue."""
    make_router = app.amqp.Router

    def make(*args: Any, **kwargs: Any) -> Any:
        router = make_router(*args, **kwargs)
        router.route = functools.partial(_route_and_mark, router)
        return router

    app.amqp.Router = make
    vars(app.amqp).pop("router", None)


def _route_and_mark(router: Any, options: Any, *args: Any, **kwargs: Any) -> Any:
    """Watch the one lookup that Celery makes: a router function may answer a second one differently."""
    routes = [{"queue": options} if isinstance(options, str) else dict(options)]

    def lookup_route(*args: Any, **kwargs: Any) -> Any:
        found = router.lookup_route(*args, **kwargs)
        routes.append({"queue": found} if isinstance(found, str) else dict(found or {}))
        return found

    watched = copy.copy(router)  # other threads use the router too
    watched.lookup_route = lookup_route
    routed = type(router).route(watched, options, *args, **kwargs)
    is_routed = any(each.get(name) for each in routes for name in DESTINATION_OPTIONS)
    return {**routed, IS_ROUTED: True} if is_routed else routed


def route(app: Any, task_name: str) -> tuple[Any, str | None]:
    """Return the exchange and routing key of a call without arguments or options."""
    task = app.tasks.get(task_name)
    own = {name: value for name in DESTINATION_OPTIONS if (value := getattr(task, name, None))}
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
        self.controller = self  # the sender of worker_ready is the consumer


def set_process_index(index: int) -> None:
    """Tasks read a prefork child's number to choose a GPU or a port."""
    billiard.current_process().index = index


@contextmanager
def selecting_queues(app: Any, given: Sequence[str]) -> Iterator[list[str]]:
    """Yield a list that, after the with block, has the queues of `celery worker -Q`, as the block has changed them."""
    queues = app.amqp.queues
    before = queues._consume_from
    declared = [getattr(each, "name", each) for each in app.conf.task_queues or [app.conf.task_default_queue]]
    queues._consume_from = {name: queues.get(name) or queues.new_missing(name) for name in given or before or declared}
    selected: list[str] = []
    try:
        yield selected
        selected.extend(queues.consume_from)
    finally:
        queues._consume_from = before


def has_only_constructor(step: Any) -> bool:
    """Return whether a bootstep does nothing that needs Celery's worker, like that of django-structlog."""
    step = symbol_by_name(step)
    methods = ("create", "include", "include_if", "start", "stop", "close", "terminate", "shutdown")
    defines_any = any(getattr(step, name, None) is not getattr(bootsteps.Step, name, None) for name in methods)
    return not defines_any and not step.requires


def start_steps(worker: Worker) -> list[Any]:
    """Create the bootsteps. Keep the result: signals refer to their receivers weakly."""
    steps = (*worker.app.steps["worker"], *worker.app.steps["consumer"])
    return [symbol_by_name(step)(worker) for step in steps]


def receivers(of_signal: Any) -> list[Any]:
    """Return the application's receivers of a signal."""
    found = (each() if isinstance(each, weakref.ref) else each for _, each in of_signal.receivers)
    own = ("jobrunner.", "celery.")
    return [each for each in found if each is not None and not str(getattr(each, "__module__", "")).startswith(own)]
