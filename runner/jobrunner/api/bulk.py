"""Bulk handlers: one call for many jobs of a kind."""

import inspect
import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, Generic, ParamSpec, Protocol, TypeVar, is_typeddict, overload
from uuid import UUID

from jobrunner.api.kind import Kind
from jobrunner.model.job import Bulk, Context, Handler, Job
from jobrunner.model.middleware import Errors, permanent_unless_retried, surround
from jobrunner.payload.parameters import Parameters
from jobrunner.util.durations import parse_duration
from jobrunner.util.signatures import signature_of
lazy from jobrunner.execution.bulk import MAX_SIZE, BulkCall
lazy from jobrunner.execution.outcome import await_result

if TYPE_CHECKING:  # these names stand in quotes, so that inspect.signature can read the public methods
    import psycopg
    from psycopg.abc import Params, Query

P = ParamSpec("P")  # the parameters of the item's class, which the payload fills
Q = ParamSpec("Q")  # the parameters of the function
R = TypeVar("R")
T = TypeVar("T")  # an item

CONCURRENCY_LIMITS: Final = ("max_running", "max_running_per_tenant")
RATE_LIMITS: Final = ("max_rate", "max_rate_per_tenant", "max_rate_per_lock_key")


class BulkContext(Protocol):
    """What the runner provides for one call of a bulk handler, which receives it by naming a parameter `ctx`.

    Example:
        @jobs.bulk(Visit, size=100)
        def record_visits(ctx: BulkContext, visits: list[Visit]):
            pages = [visit.page for visit in visits]
            ctx.write(t"insert into visit select unnest({pages}::text[])")
    """

    def fail(self, item: object, error: BaseException) -> None:
        """End one job as if its handler had raised this error. The call's writes still commit with the other jobs.

        Args:
            item: An object from the handler's list.
            error: Any exception. `PermanentError`, `RetryLater`, `Snooze` and `RateLimited` have their usual meanings.

        Raises:
            ValueError: The item is not from this call.

        Example:
            ctx.fail(email, PermanentError("no such mailbox"))
        """

    def job(self, item: object) -> Job:
        """Return the job that an item stands for.

        Args:
            item: An object from the handler's list.

        Raises:
            ValueError: The item is not from this call.

        Example:
            key = f"email-{ctx.job(email).id}"
        """

    @property
    def tenant_id(self) -> UUID | None:
        """The tenant of all jobs in the call."""

    def write(self, sql: "Query", params: "Params | None" = None) -> None:  # noqa: UP037
        """Record a statement that commits together with the completion of the call's jobs. See `Context.write`."""

    def connection(self) -> "psycopg.Connection[Any]":  # noqa: UP037
        """Return a connection in the call's transaction. See `Context.connection`; here `commit()` raises."""

    def progress(self, done: float, total: float | None = None, note: str | None = None) -> None:
        """Report the same progress for all jobs of the call. See `Context.progress`."""

    @property
    def cancelled(self) -> bool:
        """True when the handler must stop: the call timed out, all its jobs were cancelled, or the runner exits."""

    @property
    def stopping(self) -> bool:
        """True once the runner is shutting down. The handler may finish, but should not begin long new work."""

    def raise_if_cancelled(self) -> None:
        """Raise `Cancelled` if `cancelled` is true."""

    @property
    def logger(self) -> logging.LoggerAdapter[logging.Logger]:
        """The logger of the call's first job."""


class BulkKind(Kind[P, Any], Generic[P, Q, R]):
    """A bulk handler, as `@jobs.bulk` returns it. It has the methods of `Kind`, with the arguments of the item's class.

    Example:
        record_visits.enqueue(session, page="/pricing")
    """

    def __init__(
        self,
        name: str,
        function: Callable[Q, R],
        settings: Mapping[str, Any],
        *,
        item: Callable[P, object],
        bulk: Bulk,
        retry_on: Errors | None,
        **others: Any,
    ) -> None:
        untyped: Callable[..., Any] = function
        super().__init__(name, untyped, settings, None, retry_on=retry_on, **others)
        _check_limits(name, bulk, settings)
        for limit in self.kind_limits:
            if limit.name == settings.get("shared_limit"):
                _check_limits(f"{name}, in shared limit {limit.name}", bulk, limit.settings)
        self.kind_bulk = bulk
        self._item: Callable[..., object] = item
        self._retry_on = retry_on
        self._list_name = _list_parameter(name, function)
        self._takes_ctx = "ctx" in self._parameters.given
        self._parameters = Parameters(item, name)
        if self._parameters.given:
            raise TypeError(f"{name}: an item cannot have a field called {self._parameters.given[0]}: rename it")

    def __call__(self, /, *args: Q.args, **kwargs: Q.kwargs) -> R:  # type: ignore[override]
        result: R = self._function(*args, **kwargs)
        return result

    def handler(self) -> Handler:
        self._parameters.resolve()
        hooks = [*self._own_hooks, *self._shared.hooks]
        is_async = inspect.iscoroutinefunction(self._function)
        call = surround(self.job_kind, self._call_async if is_async else self._call, hooks, is_async=is_async)

        def run(job: Job, ctx: Context) -> Any:
            return call(job, ctx) if isinstance(ctx, BulkCall) else _call_alone(call, job, ctx)

        async def run_async(job: Job, ctx: Context) -> Any:
            return await run(job, ctx)

        return self._marked(run_async if is_async else run)

    def _run_inline(self, job: Job, ctx: Context) -> Any:
        def call(job: Job, ctx: BulkCall) -> Any:
            item = self._item(**job.payload)
            ctx.add(item, job)
            return self._call_with([item], ctx)

        return _call_alone(call, job, ctx)

    def _call(self, job: Job, ctx: Any) -> Any:
        """Build the items, and call the function. A job whose item cannot be built fails by itself."""
        ctx.retry_on = self._retry_on
        items = []
        for each in ctx.jobs:
            try:
                item = self._item(**self._parameters.read(each))
            except Exception as error:
                ctx.errors[each.id] = permanent_unless_retried(error, self._retry_on)
            else:
                ctx.add(item, each)
                items.append(item)
        return self._call_with(items, ctx) if items else None

    async def _call_async(self, job: Job, ctx: Any) -> None:
        pending = self._call(job, ctx)
        if pending is not None:
            await pending

    def _call_with(self, items: list[object], ctx: BulkCall) -> Awaitable[None] | None:
        async def returned_later(results: Awaitable[object]) -> None:
            ctx.returned(items, await await_result(results))

        results = self._function(**{self._list_name: items}, **({"ctx": ctx} if self._takes_ctx else {}))
        if inspect.isawaitable(results):
            return returned_later(results)
        ctx.returned(items, results)
        return None


@dataclass(frozen=True, slots=True)
class BulkDecorator(Generic[P, T]):
    """`@jobs.bulk`, with its arguments."""

    register: Callable[[Callable[..., Any]], BulkKind[P, ..., Any]]

    @overload
    def __call__(self, function: Callable[[list[T]], R], /) -> BulkKind[P, [list[T]], R]: ...
    @overload
    def __call__(self, function: Callable[[BulkContext, list[T]], R], /) -> BulkKind[P, [BulkContext, list[T]], R]: ...
    def __call__(self, function: Callable[..., Any], /) -> Any:
        """Register a function."""
        return self.register(function)


def checked_bulk(item: object, size: object, wait: float | str | timedelta) -> Bulk:
    """Check the arguments of `@jobs.bulk`. Raises TypeError or ValueError."""
    if not isinstance(item, type) or is_typeddict(item) or item.__module__ == "builtins":
        raise TypeError(
            "@jobs.bulk needs a class for the arguments of one job, such as a dataclass: @jobs.bulk(Visit, size=100)"
        )
    if isinstance(size, bool) or not isinstance(size, int) or not 1 <= size <= MAX_SIZE:
        raise ValueError(f"size must be a whole number from 1 to {MAX_SIZE}, got {size!r}")
    wait_seconds = wait if isinstance(wait, int | float) else parse_duration(wait).total_seconds()
    if not 0 <= wait_seconds < float("inf"):
        raise ValueError(f'wait must be a duration such as "1s", or 0, got {wait!r}')
    return Bulk(size, wait_seconds)


def _check_limits(name: str, bulk: Bulk, settings: Mapping[str, Any]) -> None:
    for limit in CONCURRENCY_LIMITS:
        if isinstance(settings.get(limit), int) and settings[limit] < bulk.size:
            raise ValueError(
                f"{name}: {limit} counts jobs, not calls, so no call could reach size={bulk.size}: "
                f"lower size, or set {limit}={bulk.size}"
            )
    for limit in RATE_LIMITS:
        if settings.get(limit) is not None and bulk.wait_seconds:
            raise ValueError(f"{name}: jobs that wait for a call would start together and exceed {limit}: remove wait")


def _list_parameter(name: str, function: Callable[..., Any]) -> str:
    """Return the name of the parameter that takes the items."""
    parameters = [each for each in signature_of(function).parameters.values() if each.name != "ctx"]
    if len(parameters) != 1 or parameters[0].name == "job" or parameters[0].kind is inspect.Parameter.VAR_KEYWORD:
        raise TypeError(f"{name}: a bulk handler takes a list of items, and optionally ctx: def {name}(ctx, items)")
    return parameters[0].name


def _call_alone(call: Callable[[Job, Any], Any], job: Job, ctx: Context) -> Any:
    """Make a call for one job that came with an ordinary context. Returns its result or raises its error."""
    alone = BulkCall([job], ctx)

    def result() -> object:
        if alone.errors:
            raise alone.errors[job.id]
        return alone.results.get(job.id)

    async def result_later(pending: Awaitable[object]) -> object:
        await pending
        return result()

    pending = call(job, alone)
    return result_later(pending) if inspect.isawaitable(pending) else result()
