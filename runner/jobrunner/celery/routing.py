"""Maps Celery's tasks, queues and priorities to kinds.

A queue belongs to a kind here, and every kind costs each claim a little, so there is none for each pair of task and
queue. A task has a kind of its own in the queue that its route names. A call that chooses another queue goes to the
kind `celery:QUEUE`, which all tasks share. Only a task with limits gets `TASK:QUEUE` instead, to keep them. All queues
that are not registered share the kinds of one, OTHER_QUEUES.
"""

import functools
import inspect
import logging
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from hashlib import sha256
from typing import Any, Final

from celery.utils.time import rate

from jobrunner.api.app import QUEUE_NAME
from jobrunner.celery import internals
from jobrunner.celery.messages import MESSAGE_KEY, is_built_in
from jobrunner.celery.namespaces import qualified
from jobrunner.errors import Snooze, UsageError
from jobrunner.model.job import Context, Handler, Job, QueuePlace, Traits, set_traits, traits_of
from jobrunner.process.logs import event

KIND_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_.:-]{0,199}")
OTHER_QUEUES: Final = "celery.other"
PASS_ON_SECONDS: Final = 0.2  # a task that a runner of another queue has claimed waits this much longer each time
MAX_PASS_ON_SECONDS: Final = 5.0
DEFAULT_PRIORITY: Final = 100
ORDER_STRATEGIES: Final = ("round_robin", "priority", "sorted")
# Celery counts a task's retries itself, and a crash needs another attempt to call the error callbacks.
MAX_ATTEMPTS: Final = 100
DECIDED_BY_CELERY: Final = frozendict(
    max_attempts="max_retries",
    retry_on="autoretry_for",
    base_delay="default_retry_delay",
    max_delay="retry_backoff_max",
    jitter="retry_jitter",
    timeout="time_limit",
    expires_after="expires",  # which also marks the result as revoked
    queue="task_routes",
)


def kind_name(text: str) -> str:
    """Return the text if a kind may have this name, and otherwise a similar name that no other text gets."""
    if KIND_NAME.fullmatch(text):
        return text
    allowed = re.sub(r"[^A-Za-z0-9_.:-]", "_", text)[:180]
    return f"{'' if re.match('[A-Za-z_]', allowed) else '_'}{allowed}-{sha256(text.encode()).hexdigest()[:8]}"


def _kind_in_queue(namespace: str | None, task_name: str | None, queue: str) -> str:
    """Name the kind that a task with limits has in a further queue or, without a task, the one that all tasks share."""
    if task_name is None:
        return kind_name(f"celery:{qualified(namespace, queue)}")
    return kind_name(f"{qualified(namespace, task_name)}:{queue}")


def attribute(task: Any, name: str) -> Any:
    """Read an attribute of a task. A function among them is returned as it was given, not as a method."""
    value = inspect.getattr_static(task, name, None)
    return value if inspect.isfunction(value) else getattr(task, name, None)


class Routing:
    """Names the kinds that a runner registers, and those among which the database chooses for a call."""

    def __init__(self, app: Any, namespace: str | None) -> None:
        self.namespace = namespace
        self._app = app
        self._homes: dict[str, str] = {}

    def candidates(self, task_name: str, queue: str, namespace: str | None, *, is_routed: bool) -> list[dict[str, str]]:
        """Return the kinds that could take a call, the best first, as mdm._choose_celery_kind reads them.

        Unless the sender has chosen the queue, the task's own kind takes the call in whichever queue it is registered.
        """
        shared = [{"kind": _kind_in_queue(namespace, None, each)} for each in (queue, OTHER_QUEUES)]
        if is_built_in(task_name):
            return shared
        task = self._app.tasks.get(task_name) if namespace == self.namespace else None
        own = kind_name(qualified(namespace, task_name))
        is_chosen = is_routed or queue != self._home_of(task_name)
        home = {"kind": own, "queue": queue} if is_chosen else {"kind": own}
        limited = [
            {"kind": _kind_in_queue(namespace, task_name, each), "declared_like": own} for each in (queue, OTHER_QUEUES)
        ]
        has_limits = task is not None and bool(self._settings_of(task))  # they must not be lost for want of `migrate`
        return [home, *limited, *([] if has_limits else shared)]

    def kinds(self, more_queues: Iterable[Any]) -> Iterator[tuple[str, str | None, dict[str, Any]]]:
        """Yield the kinds to register, each with its task (None if shared) and its settings. Raises UsageError."""
        tasks = {name: task for name, task in sorted(self._app.tasks.items()) if not is_built_in(name)}
        named = [*internals.configured_queues(self._app), *map(self._home_of, tasks), *filter(None, more_queues)]
        queues = sorted({getattr(queue, "name", queue) for queue in named})
        if self._app.conf.task_create_missing_queues:
            queues.append(OTHER_QUEUES)
        for queue in queues:
            if not QUEUE_NAME.fullmatch(queue):
                raise UsageError(f"the queue {queue!r} has a space or comma, which --queues cannot express: rename it")
            yield _kind_in_queue(self.namespace, None, queue), None, _in_queue(queue, _description(queue))
        for name, task in tasks.items():
            settings = self._settings_of(task)
            home = self._home_of(name)
            own = kind_name(qualified(self.namespace, name))
            for queue in queues if settings else [home]:
                kind = own if queue == home else _kind_in_queue(self.namespace, name, queue)
                yield kind, name, _in_queue(queue, settings)

    def queue_of(self, exchange: Any, routing_key: str | None) -> str:
        """Return the one queue that a broker would deliver to. Raises UsageError if there is none, or several."""
        name = getattr(exchange, "name", exchange)
        if not name:
            return routing_key or self._app.conf.task_default_queue
        queues = internals.bound_queues(self._app, name, routing_key or "")
        if len(queues) != 1:
            raise UsageError(
                f"exchange {name!r} and routing key {routing_key!r} lead to {len(queues)} queues of task_queues, but a"
                " job runs once: name one with queue=, and do not use a Broadcast queue"
            )
        return queues[0]

    def priority_of(self, given: int | str | None, queue: str) -> int | None:
        """Return a job's priority. 0 is the most urgent as on Redis, unless the queue has RabbitMQ's priorities."""
        if given is None:
            return None
        priority = int(given)
        return DEFAULT_PRIORITY + (-priority if internals.has_amqp_priorities(self._app, queue) else priority)

    def _home_of(self, task_name: str) -> str:
        if task_name not in self._homes:
            try:
                home = self.queue_of(*internals.route(self._app, task_name))
            except Exception:  # a router that needs the call's arguments
                home = self._app.conf.task_default_queue
            if task_name not in self._app.tasks:  # its own `queue` may become known later
                return str(home)
            self._homes[task_name] = home
        return self._homes[task_name]

    def _settings_of(self, task: Any) -> dict[str, Any]:
        settings = attribute(task, "job_settings") or {}
        if not isinstance(settings, Mapping):
            raise UsageError(f'job_settings of {task.name} must be a dict, such as {{"max_running": 2}}')
        for name in settings.keys() & DECIDED_BY_CELERY.keys():
            raise UsageError(f"job_settings of {task.name} cannot have {name}: use Celery's {DECIDED_BY_CELERY[name]}")
        if settings.get("idempotent"):
            remedy = "to run it again sooner after a crash, shorten its stale_ttl"
            raise UsageError(f"job_settings of {task.name} cannot have idempotent, which tasks ignore: {remedy}")
        per_second = 0 if self._app.conf.worker_disable_rate_limits else rate(task.rate_limit)
        if rate(task.rate_limit) and not per_second and "max_rate" not in settings:  # the burst goes with its rate
            settings = {name: value for name, value in settings.items() if name != "burst"}
        return ({"max_rate": _rate(task.rate_limit)} if per_second else {}) | dict(settings)


def order_strategy(app: Any) -> Any:
    """Return the order in which a worker on Redis would read its queues. Kombu also takes a class."""
    return (app.conf.broker_transport_options or {}).get("queue_order_strategy") or "round_robin"


def place_of_queue(app: Any, queue: str, selected: Sequence[str]) -> QueuePlace:
    """Return how a queue competes with the others. `selected` are those of `celery worker`, in its order."""
    # RabbitMQ's priorities order only their own queue, whereas those of Redis hold across all of a worker's.
    priority = DEFAULT_PRIORITY if internals.has_amqp_priorities(app, queue) else None
    strategy = order_strategy(app)
    if strategy not in ("priority", "sorted") or queue not in selected:
        return QueuePlace(queue, priority=priority)
    ranked = sorted(selected) if strategy == "sorted" else selected
    return QueuePlace(ranked[0], ranked.index(queue), priority)


def serve_queues(
    kind: str, namespace: str | None, task_name: str | None, handler: Handler, queues: Collection[str]
) -> dict[str, Handler]:
    """Return the handlers with which a kind of OTHER_QUEUES serves some queues that the application does not declare.

    Each queue gets a kind of its own if the runner may register one. Until then, its tasks wait among the others.
    """

    @functools.wraps(handler)
    def filtered(job: Job, ctx: Context) -> object:
        if job.payload.get("queue") not in queues:
            seconds = min(PASS_ON_SECONDS * (job.releases + 1), MAX_PASS_ON_SECONDS)
            raise Snooze(seconds, "this runner serves other queues")
        return handler(job, ctx)

    found: dict[str, Handler] = {kind: filtered}
    for queue in queues:
        own = functools.wraps(handler)(functools.partial(handler))
        set_traits(own, Traits(kind_queue=queue, is_optional=True))
        if task_name is None:
            set_traits(own, Traits(kind_settings={**(traits_of(handler).kind_settings or {}), **_description(queue)}))
            event(
                logging.WARNING,
                "celery_queue_undeclared",
                queue=queue,
                remedy="check the name, or add it to task_queues",
            )
        found[_kind_in_queue(namespace, task_name, queue)] = own
    return found


def _description(queue: str) -> dict[str, str]:
    return {"description": f"Other Celery tasks in {'unregistered queues' if queue == OTHER_QUEUES else queue}"}


def _in_queue(queue: str, settings: Mapping[str, Any]) -> dict[str, Any]:
    return {
        **settings,
        "queue": queue,
        "max_attempts": MAX_ATTEMPTS,
        "redact": [MESSAGE_KEY, *settings.get("redact", ())],
    }


def _rate(limit: str | float) -> str:
    count, _, unit = str(limit).partition("/")
    return f"{float(count):f}".rstrip("0").rstrip(".") + f"/{unit or 's'}"
