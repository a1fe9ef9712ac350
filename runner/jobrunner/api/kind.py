"""A job kind: a handler function, and the way to enqueue its jobs."""

# An argument that matches the overload for asynchronous drivers also matches the next one. The first match wins.
# mypy: disable-error-code="overload-overlap"
# ty matches `self` only as a Callable. mypy reports some of those annotations here, but applies them correctly.

import copy
import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from dataclasses import dataclass, field
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Final,
    Generic,
    LiteralString,
    ParamSpec,
    Protocol,
    TypeVar,
    Unpack,
    overload,
)

lazy from asgiref.sync import sync_to_async

from jobrunner.client.default import DefaultConnection, add_remedy, awaited, is_database_handle, is_django
from jobrunner.client.frameworks import with_trace
from jobrunner.client.transaction import ENQUEUE, ENQUEUE_MANY, on_error, query
from jobrunner.model.job import DESCRIBED, PAYLOAD_HANDLERS, RESULT_SOURCES, Context, Handler, Job, Traits, set_traits
from jobrunner.model.middleware import Errors, Hook, retry_only, surround
from jobrunner.model.selection import DEFAULT_QUEUE
from jobrunner.model.settings import Options, SharedLimit, checked_tenant_id, columns
from jobrunner.payload.encoding import dump
from jobrunner.payload.hints import note_application
from jobrunner.payload.parameters import Parameters
lazy from jobrunner.api.fake_context import InlineContext, inline_job, run_attempt

if TYPE_CHECKING:
    from jobrunner.lifespan import Lifespan

P = ParamSpec("P")  # the parameters that the payload fills
Q = ParamSpec("Q")  # all parameters of the function
C = TypeVar("C", bound=Context | Job)  # a parameter that the runner fills; AsyncContext is a Context
R = TypeVar("R")
T = TypeVar("T")

Schedule = Mapping[str, Any] | None


class Asynchronous(Protocol):
    """The connection or session of an asynchronous driver."""

    def close(self) -> Awaitable[None]:
        """Close it."""


class BatchCallback(dict[str, Any]):
    """A new job that lacks its `batch` argument, and so can only be the callback of a batch."""


@dataclass(frozen=True, slots=True)
class Shared:
    """What the kinds of one `Jobs` have in common."""

    connection: DefaultConnection = field(default_factory=DefaultConnection)
    hooks: list[Hook] = field(default_factory=list)
    lifespans: list[Lifespan] = field(default_factory=list)
    kinds: dict[str, Kind[..., Any]] = field(default_factory=dict)
    register: Callable[..., Kind[..., Any]] | None = None  # `Jobs.handler`
    limits: list[SharedLimit] = field(default_factory=list)
    prefix: str = ""


class Observer(Protocol):
    """Sees every enqueue. Eager mode is one."""

    def described(self, kind: Kind[..., Any]) -> None:
        """Note a kind that is about to be enqueued."""

    def enqueue(self, transaction: Any, send: Callable[[], Any]) -> Any:
        """Call `send`, and return what it returns. That is awaitable if the driver is asynchronous."""


OBSERVERS: Final[list[Observer]] = []  # only the last one is told


class Kind(Generic[Q, R]):
    """A handler, as `@jobs.handler` returns it. Calling it runs the function directly; `enqueue` creates a job.

    Type checkers know the arguments of `enqueue` if `job, ctx` or `ctx` come first in the function's parameters.

    Attributes:
        job_kind: The name of the kind.
        kind_queue: The label that `--queues` selects.

    Example:
        ship_order(order_id=7)  # now
        ship_order.enqueue(session, order_id=7)  # in the background
    """

    def __init__(
        self,
        name: str,
        function: Callable[Q, R],
        settings: Mapping[str, Any],
        schedule: Schedule,
        *,
        queue: str = DEFAULT_QUEUE,
        retry_on: Errors | None = None,
        shared: Shared | None = None,
    ) -> None:
        functools.update_wrapper(self, function)
        self.job_kind = name
        self.kind_settings = dict(settings)  # shared with the copies that `options` makes
        self.kind_schedule = schedule
        self.kind_queue = queue
        self._function: Callable[..., R] = function
        note_application(self.__module__)  # the function's
        self._parameters = Parameters(function, name)
        self._options: dict[str, Any] = {}
        self._reactions: dict[str, Kind[..., Any]] = {}  # that of `on_death`, which may belong to another `Jobs`
        self._shared = shared or Shared()
        self.kind_lifespans = self._shared.lifespans  # the same list, so it also gets hooks that are added later
        self.kind_limits = self._shared.limits  # likewise
        self.kind_prefix = self._shared.prefix
        self._own_hooks = [] if retry_on is None else [retry_only(retry_on)]
        if schedule:
            self._parameters.require({})

    def __call__(self, /, *args: Q.args, **kwargs: Q.kwargs) -> R:
        """Call the function itself."""
        return self._function(*args, **kwargs)

    @overload
    def run(self: Callable[Concatenate[Job, C, P], R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...  # type: ignore[misc]
    @overload
    def run(self: Callable[Concatenate[C, P], R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    @overload
    def run(self, /, *args: Any, **kwargs: Any) -> R: ...
    def run(self, /, *args: Any, **kwargs: Any) -> Any:
        """Call the function now with the arguments of `enqueue`, and return its result. No job is stored.

        `job` is a stand-in with ID 0, in its first and last attempt. `ctx` stores no steps or progress. Middleware does
        not run, and exceptions propagate. Await the call if the handler is async. A wait runs its jobs on the spot,
        once each and with middleware. Sleeps are skipped, and a signal that has not been sent yet times out.

        Args:
            *args: Optionally the connection or session for `ctx.connection()`, if it is not the default one. You commit
                it. Then the handler's arguments by position.
            **kwargs: The handler's arguments by name.

        Raises:
            TypeError: An argument is missing or unknown.

        Example:
            ship_order.run(order_id=7)
        """
        has_transaction = bool(args) and is_database_handle(args[0])
        arguments = self._parameters.bind(*(args[1:] if has_transaction else args), **kwargs)
        ctx = InlineContext((lambda: args[0]) if has_transaction else self._shared.connection.get)
        return run_attempt(lambda: self._run_inline(inline_job(self.job_kind, arguments), ctx), is_job=False)

    def _run_inline(self, job: Job, ctx: Context) -> Any:
        own = {"job": job, "ctx": ctx}
        given = {name: own[name] for name in self._parameters.given}
        return self._function(**given, **({} if self._parameters.reads_itself else job.payload))

    def options(self, **options: Unpack[Options]) -> Kind[Q, R]:
        """Return a copy that enqueues with these options. They are separate so that no parameter name is reserved.

        Args:
            **options: See `Options`. A duration in `at` counts from each enqueue.

        Raises:
            TypeError: An option is unknown.
            ValueError: `at` is neither a time with a time zone nor a duration, or `expires` is not a positive duration.

        Example:
            ship_order.options(key="order-7", at=timedelta(minutes=5)).enqueue(session, order_id=7)
        """
        columns(options, Options)  # report mistakes at this call
        chosen = copy.copy(self)
        chosen._options = {**self._options, **options}
        return chosen

    def on_death(self, function: Callable[P, T], /) -> Kind[P, T]:
        """Register a handler that runs once each time a job of this kind dies or expires, whatever the cause.

        It is a job of its own, with retries, and is enqueued in the transaction that records the death. A cancelled
        job gets one only if its kind has the setting `react_to_cancel`. A job that stops for a repair gets one only
        when it is cancelled or discarded, whatever that setting says.

        Args:
            function: A function with the parameter `dead: DeadJob`. Without the annotation it gets a dict, and a
                deployment warns of that. It becomes a kind in the same queue. To choose its name or settings, pass a
                `Kind`: put `@jobs.handler(...)` below this decorator.

        Raises:
            TypeError: The function does not take `dead`, or needs other arguments.
            ValueError: This kind already has another one.

        Example:
            @send_mail.on_death
            def mail_failed(dead: DeadJob): ...
        """
        parameters = function._parameters if isinstance(function, Kind) else Parameters(function, function.__name__)
        try:
            parameters.require({"dead": None})
        except TypeError as error:
            raise TypeError(f"{error}: an on_death handler takes `dead: DeadJob`") from None
        if isinstance(function, Kind):
            reaction = function
        elif self._shared.register is None:
            raise TypeError(f"{self.job_kind} belongs to no Jobs object: pass a Kind to on_death")
        else:
            # The defaults of its `Jobs` must not let it expire, or ask for a tenant that the dead job need not have.
            tenancy = {"tenant_required": False} if self.kind_settings.get("tenant_required") is False else {}
            reaction = self._shared.register(function, queue=self.kind_queue, expires_after=None, **tenancy)
        if other := self._reactions.keys() - {reaction.job_kind}:
            raise ValueError(f"{self.job_kind} already has the on_death handler {other.pop()}: combine the two")
        self._reactions[reaction.job_kind] = reaction
        self.kind_settings["on_death"] = reaction.job_kind
        return reaction

    def _reaction(self) -> Kind[..., Any] | None:
        """Return the kind that `on_death` names, if it is defined here."""
        name = self.kind_settings.get("on_death") or ""
        return self._reactions.get(name) or self._shared.kinds.get(name)

    @overload
    def new(self: Callable[Concatenate[Job, C, P], R], /, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]: ...  # type: ignore[misc]
    @overload
    def new(self: Callable[Concatenate[C, P], R], /, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]: ...
    @overload
    def new(self: Kind[P, R], /, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]: ...
    def new(self: Kind[..., Any], /, *args: Any, **kwargs: Any) -> dict[str, Any]:
        """Describe a job for `Context.wait`, `Jobs.enqueue_many` or `Jobs.enqueue_batch`, without enqueuing it.

        Args:
            *args: The handler's arguments by position, without `job` and `ctx`.
            **kwargs: The handler's arguments by name.

        Raises:
            TypeError: An argument is missing, is unknown or would not arrive intact.
            ValueError: An argument cannot be stored, such as NaN.

        Example:
            jobs.enqueue_many(session, [ship_order.new(order_id=number) for number in (7, 8)])
        """
        payload = self._parameters.payload(*args, **kwargs)
        if OBSERVERS:
            OBSERVERS[-1].described(self)
        if (described := DESCRIBED.get()) is not None:
            described[self.job_kind] = self.handler
        job: dict[str, Any] = {"job_kind": self.job_kind, "payload": payload}
        if self._options:
            job |= columns(self._options, Options)
        job = with_trace(job)
        return BatchCallback(job) if self._parameters.lacks_batch(payload) else job

    @overload
    def enqueue(  # type: ignore[misc]
        self: Callable[Concatenate[Job, C, P], R],
        transaction: Asynchronous,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Coroutine[Any, Any, int]: ...
    @overload
    def enqueue(
        self: Callable[Concatenate[C, P], R], transaction: Asynchronous, /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, int]: ...
    @overload
    def enqueue(
        self: Kind[P, R], transaction: Asynchronous, /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, int]: ...
    @overload
    def enqueue(  # type: ignore[misc]
        self: Callable[Concatenate[Job, C, P], R], transaction: object, /, *args: P.args, **kwargs: P.kwargs
    ) -> int: ...
    @overload
    def enqueue(
        self: Callable[Concatenate[C, P], R], transaction: object, /, *args: P.args, **kwargs: P.kwargs
    ) -> int: ...
    @overload
    def enqueue(self: Kind[P, R], transaction: object, /, *args: P.args, **kwargs: P.kwargs) -> int: ...
    @overload
    def enqueue(self: Callable[Concatenate[Job, C, P], R], /, *args: P.args, **kwargs: P.kwargs) -> int: ...  # type: ignore[misc]
    @overload
    def enqueue(self: Callable[Concatenate[C, P], R], /, *args: P.args, **kwargs: P.kwargs) -> int: ...
    @overload
    def enqueue(self: Kind[P, R], /, *args: P.args, **kwargs: P.kwargs) -> int: ...
    def enqueue(self: Kind[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Enqueue a job in your transaction and return its ID. If the transaction rolls back, there is no job.

        Args:
            *args: First the connection or session: SQLAlchemy, Django, psycopg, asyncpg or pg8000. Await the call if
                it is asynchronous. Leave it out in Django, or with `Jobs(connection=...)`. Then the handler's
                arguments by position.
            **kwargs: The handler's arguments by name.

        Raises:
            TypeError: There is no connection, or an argument is missing, is unknown or would not arrive intact.
            ValueError: An argument cannot be stored, such as NaN, or the tenant's ID is not a UUID.

        Example:
            job_id = ship_order.enqueue(session, order_id=7)
        """
        transaction, args = self._shared.connection.split(args)
        job = self.new(*args, **kwargs)
        self._parameters.require(job["payload"])
        if "tenant_id" in job:
            checked_tenant_id(job["tenant_id"])
        if job.get("expires_after") or job.get("max_wait"):  # mdm.enqueue_job has no such parameters
            return send_jobs(transaction, ENQUEUE_MANY, f"[{dump(job)}]", lambda ids: ids[0])
        return send_jobs(transaction, ENQUEUE, dump(job), lambda ids: ids[0])

    @overload
    async def aenqueue(  # type: ignore[misc]
        self: Callable[Concatenate[Job, C, P], R], transaction: object, /, *args: P.args, **kwargs: P.kwargs
    ) -> int: ...
    @overload
    async def aenqueue(
        self: Callable[Concatenate[C, P], R], transaction: object, /, *args: P.args, **kwargs: P.kwargs
    ) -> int: ...
    @overload
    async def aenqueue(self: Kind[P, R], transaction: object, /, *args: P.args, **kwargs: P.kwargs) -> int: ...
    @overload
    async def aenqueue(self: Callable[Concatenate[Job, C, P], R], /, *args: P.args, **kwargs: P.kwargs) -> int: ...  # type: ignore[misc]
    @overload
    async def aenqueue(self: Callable[Concatenate[C, P], R], /, *args: P.args, **kwargs: P.kwargs) -> int: ...
    @overload
    async def aenqueue(self: Kind[P, R], /, *args: P.args, **kwargs: P.kwargs) -> int: ...
    async def aenqueue(self: Kind[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Enqueue from an async Django view, or with an asynchronous default connection.

        It takes the same arguments as `enqueue`, and raises the same errors.

        Example:
            job_id = await ship_order.aenqueue(order_id=7)
        """
        transaction, args = self._shared.connection.split(args)
        enqueue = functools.partial(self.enqueue, transaction, *args, **kwargs)
        if is_django(transaction):
            return await sync_to_async(enqueue)()
        return await awaited(enqueue())

    def handler(self) -> Handler:
        """Return the function of `(job, ctx)` that a runner calls, with its middleware.

        Raises:
            UsageError: An annotation cannot be resolved, or an async hook would wrap a plain function.

        Example:
            HANDLERS = {"ship": ship_order.handler()}  # also serve the kind's former name
        """
        function = self._function
        parameters = self._parameters
        parameters.resolve()

        def call(job: Job, ctx: Context) -> Any:
            if not parameters.given:
                return function(**parameters.read(job))
            own = {"job": job, "ctx": ctx}
            return function(**{name: own[name] for name in parameters.given}, **parameters.read(job))

        hooks = [*self._own_hooks, *self._shared.hooks]
        run = surround(self.job_kind, call, hooks, is_async=inspect.iscoroutinefunction(function))
        RESULT_SOURCES[run] = function
        if not hooks and "job" not in parameters.given:
            PAYLOAD_HANDLERS.add(run)
        reaction = self._reaction()
        if reaction and reaction._parameters.is_unannotated("dead"):
            set_traits(run, Traits(unannotated_on_death=reaction.job_kind))
        return self._marked(run)

    def _marked(self, run: Handler) -> Handler:
        """Copy the name and the marks (settings, `needs`), but nothing that describes the function's parameters."""
        functools.update_wrapper(run, self, assigned=("__module__", "__name__", "__qualname__", "__doc__"))
        for name in ("__wrapped__", "__signature__"):
            vars(run).pop(name, None)
        return run


def name_of(kind: Kind[..., Any] | str) -> str:
    """Return the name of a kind that is given as its handler or by name."""
    return kind.job_kind if isinstance(kind, Kind) else kind


def send_jobs(transaction: Any, sql: LiteralString, document: str, read: Callable[[list[Any]], Any]) -> Any:
    """Run a statement that enqueues jobs, as `query` does."""
    run = functools.partial(query, transaction, sql, document, read, writes="job enqueued")
    send = functools.partial(on_error, run, add_remedy)
    return observed(transaction, send)


def observed(transaction: Any, send: Callable[[], Any], kinds: Iterable[Kind[..., Any]] = ()) -> Any:
    """Call `send`, which makes jobs pending, and let eager mode run them. A stored job can be of any of `kinds`."""
    if not OBSERVERS:
        return send()
    for kind in kinds:
        OBSERVERS[-1].described(kind)
    return OBSERVERS[-1].enqueue(transaction, send)
