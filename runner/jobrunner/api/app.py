"""`Jobs`: an application's handlers, and what it can do with their jobs."""

# An argument that matches the overload for asynchronous drivers also matches the next one. The first match wins.
# mypy: disable-error-code="overload-overlap"

import inspect
import re
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field, replace
from datetime import timedelta
from types import EllipsisType
from typing import Any, Final, TypeVar, Unpack, overload
from uuid import UUID
from weakref import WeakValueDictionary

from jobrunner.api.bulk import BulkDecorator, BulkKind, checked_bulk
from jobrunner.api.kind import (
    Asynchronous,
    BatchCallback,
    Kind,
    P,
    Q,
    R,
    Schedule,
    Shared,
    name_of,
    observed,
    send_jobs,
)
from jobrunner.api.status import JobCounts, JobStatus, TenantFilter, read_counts
from jobrunner.client.default import DefaultConnection
from jobrunner.client.queries import COUNTS, ENQUEUE_BATCH, PUT_SIGNAL, SEND_SIGNAL, WITH_DECIMALS
from jobrunner.client.transaction import ENQUEUE_MANY, query
from jobrunner.context import Signal
from jobrunner.model.job import Handler
from jobrunner.model.middleware import Call, Errors, hook_of
from jobrunner.model.selection import DEFAULT_QUEUE, choose
from jobrunner.model.settings import (
    LimitSettings,
    Settings,
    SharedLimit,
    check_bursts,
    check_lock_key_limit,
    checked_job_id,
    checked_tenant_id,
    columns,
    interval_text,
    schedule,
    seconds_of,
    warn_of_idle_settings,
)
from jobrunner.payload.encoding import dump
from jobrunner.payload.places import with_decimals
from jobrunner.util.durations import parse_duration
lazy from jobrunner.api import tenants
lazy from jobrunner.api.lookups import cancel, find, retry
lazy from jobrunner.api.named_kind import NamedKind
lazy from jobrunner.api.polling import job_status
lazy from jobrunner.api.schedules import Schedules
lazy from jobrunner.deploy.api import dsn_of, install, running
lazy from jobrunner.lifespan import Lifespan
lazy from jobrunner.util.lazy_submodules import import_lazy_submodules_around

HookFunction = TypeVar("HookFunction", bound=Call)
Item = TypeVar("Item")

MAX_JOBS_PER_CALL: Final = 500_000
MAX_BYTES_PER_CALL: Final = 256 * 2**20  # the largest jsonb value
QUEUE_NAME: Final = re.compile(r"[^\s,]+")  # what --queues and JOBRUNNER_QUEUES can express
# By id(). An integration lists its `Jobs` here, so that a Django project finds them in whichever module they are.
PROJECT_JOBS: Final[WeakValueDictionary[int, Jobs]] = WeakValueDictionary()


class HandlerSettings(Settings, total=False):
    """The keyword arguments of `@jobs.handler`: all of `Settings`, and two that only the runner knows.

    Attributes:
        queue: A label for `jobrunner --queues`. The default is "default". Changing it also moves waiting jobs.
        retry_on: Retry only these exceptions; any other sends the job to the dead letter queue. `RetryLater`,
            timeouts, crashes and lost PostgreSQL connections are still retried. By default every exception is.

    Example:
        @jobs.handler(queue="mail", retry_on=(OSError,), max_attempts=5)
        def send_receipt(order_id: int): ...
    """

    queue: str
    retry_on: Errors | None


@dataclass(frozen=True, slots=True)
class Decorator:
    """`@jobs.handler` or `@jobs.every`, with the arguments that it has received so far."""

    jobs: Jobs
    name: str | None = None
    settings: Mapping[str, Any] = field(default_factory=dict)
    schedule: Schedule = None

    @overload
    def __call__(
        self, function: Callable[Q, R], /, *, name: str | None = None, **settings: Unpack[HandlerSettings]
    ) -> Kind[Q, R]: ...
    @overload
    def __call__(self, name: str | None, /, **settings: Unpack[HandlerSettings]) -> Decorator: ...
    @overload
    def __call__(self, /, *, name: str | None = None, **settings: Unpack[HandlerSettings]) -> Decorator: ...
    def __call__(self, function: Any = None, /, **settings: Any) -> Any:
        """Register a function, or take more arguments."""
        name = settings.pop("name", None)
        if isinstance(function, str) and name is not None:
            raise TypeError(f"the kind has two names, {function!r} and {name!r}: remove one")
        merged = {**self.settings, **_checked(settings)}
        if function is None or isinstance(function, str):
            return replace(self, name=function or name or self.name, settings=merged)
        return self.jobs._register(function, name or self.name, merged, self.schedule)


class Jobs(Mapping[str, Handler]):
    """An application's job kinds. It is a mapping from their names to their handlers.

    Args:
        connection: Returns the connection or session for calls that pass none. Not needed in Django.
        prefix: Put before the name of every kind, such as "mail.".
        dotted_names: Name kinds "module.function" instead of "function". Moving a function then renames its kind.
        **defaults: Settings for all handlers, which each can override. See `HandlerSettings`.

    Raises:
        TypeError: A setting is unknown, or `connection` is not a function.
        ValueError: A setting is invalid.

    Example:
        jobs = Jobs(max_attempts=3, timeout="30m")
    """

    def __init__(
        self,
        *,
        connection: Callable[[], Any] | None = None,
        prefix: str = "",
        dotted_names: bool = False,
        **defaults: Unpack[HandlerSettings],
    ) -> None:
        # A session factory would return a new session, whose jobs nobody commits.
        if connection is not None and (not callable(connection) or type(connection).__name__.endswith("sessionmaker")):
            raise TypeError("connection must be a function that returns the current session: lambda: db.session")
        self._kinds: dict[str, Kind[..., Any]] = {}
        self._shared = Shared(DefaultConnection(connection), kinds=self._kinds, register=self.handler, prefix=prefix)
        self._dotted_names = dotted_names
        self._defaults = _checked(defaults)

    def __getitem__(self, kind: str) -> Handler:
        return self._kinds[kind].handler()

    def __iter__(self) -> Iterator[str]:
        return iter(self._kinds)

    def __len__(self) -> int:
        return len(self._kinds)

    @overload
    def handler(
        self, function: Callable[Q, R], /, *, name: str | None = None, **settings: Unpack[HandlerSettings]
    ) -> Kind[Q, R]: ...
    @overload
    def handler(self, name: str | None, /, **settings: Unpack[HandlerSettings]) -> Decorator: ...
    @overload
    def handler(self, /, *, name: str | None = None, **settings: Unpack[HandlerSettings]) -> Decorator: ...
    def handler(self, name: Any = None, /, **settings: Any) -> Any:
        """Register a plain or async function as a job handler. The decorator returns a `Kind`.

        Parameters named `job` and `ctx` come from the runner, and all others from the job's payload.

        Args:
            name: The name of the kind, up to 200 characters. The default is the name of the function.
            **settings: See `HandlerSettings`.

        Raises:
            TypeError: A setting is unknown, or the function has `*args` or positional-only parameters.
            ValueError: A setting is invalid, or the kind already has a handler.

        Example:
            @jobs.handler(max_attempts=5, timeout="5m")
            def ship_order(order_id: int): ...
        """
        return Decorator(self)(name, **settings)

    def every(
        self,
        when: float | str | timedelta,
        /,
        *,
        name: str | None = None,
        timezone: str = "UTC",
        missed: str = "once",
        overlap: bool = True,
        **settings: Unpack[HandlerSettings],
    ) -> Decorator:
        """Register a handler and run it on a schedule.

        Args:
            when: A cron expression, a shorthand such as "@daily", or an interval such as "30s" or 30.
            name: The name of the kind and its schedule. The default is the name of the function.
            timezone: The time zone of the cron expression.
            missed: What to do about runs missed while no runner served the kind: "once", "all" or "skip".
            overlap: If false, skip a run while another one is unfinished. That includes one that waits for a retry, so
                give a frequent schedule a short `max_delay`.
            **settings: See `HandlerSettings`. The schedule has no tenant, so a default `tenant_required` is ignored.

        Raises:
            TypeError: `when` is missing, a setting is unknown, or a parameter of the function has no default.
            ValueError: A setting is invalid, or the kind already has a handler.

        Example:
            @jobs.every("30s", overlap=False, max_delay="1m")
            def poll_carrier(): ...
        """
        if isinstance(when, bool) or not isinstance(when, int | float | str | timedelta):
            raise TypeError('@jobs.every needs a schedule: write @jobs.every("0 2 * * *") or @jobs.every("30s")')
        if self._defaults.get("tenant_required"):
            settings.setdefault("tenant_required", False)
        return Decorator(
            self, name, _checked(settings), schedule(when, timezone=timezone, missed=missed, overlap=overlap)
        )

    def bulk(
        self,
        item: Callable[P, Item],
        /,
        *,
        size: int = 100,
        wait: float | str | timedelta = 0,
        name: str | None = None,
        **settings: Unpack[HandlerSettings],
    ) -> BulkDecorator[P, Item]:
        """Register a plain or async function that handles many jobs in one call. The decorator returns a `BulkKind`.

        The function takes a list with one item for each job, and optionally `ctx`, a `BulkContext`. It returns None, or
        a list with each item's result or exception. All jobs of a call have the same tenant. If it raises, it is called
        again with fewer jobs, until only the bad ones fail.

        Args:
            item: A class such as a dataclass, named tuple or pydantic model. Its fields are the arguments of `enqueue`.
            size: The most jobs in one call, up to 1,000.
            wait: How long a due job may wait for more jobs to fill its call.
            name: The name of the kind. The default is the name of the function.
            **settings: See `HandlerSettings`. `timeout` applies to a call, and limits count jobs.

        Raises:
            TypeError: `item` is not a class, a setting is unknown, or the function has other parameters.
            ValueError: A setting is invalid, a concurrency limit is below `size`, a rate limit is combined with
                `wait`, or the kind already has a handler.

        Example:
            @jobs.bulk(Visit, size=100, wait="1s")
            def record_visits(ctx: BulkContext, visits: list[Visit]): ...
        """
        bulk = checked_bulk(item, size, wait)
        _checked(settings)

        def register(function: Callable[..., Any]) -> BulkKind[P, ..., Any]:
            job_kind = self._new_name(function, name)
            options = self._kind_options(job_kind, settings)
            kind = BulkKind(job_kind, function, item=item, bulk=bulk, **options)
            self._kinds[job_kind] = kind
            return kind

        return BulkDecorator(register)

    def limit(self, name: str, /, **settings: Unpack[LimitSettings]) -> SharedLimit:
        """Declare a limit that several kinds share, such as that of a provider. It is registered with the handlers.

        Args:
            name: The name of the limit, which no kind may have. `prefix` does not apply to it.
            **settings: See `LimitSettings`. Without any, the kinds share only their cool-downs.

        Raises:
            TypeError: The name is missing, or a setting is unknown.
            ValueError: A burst lacks its rate, or the name is already declared with other settings.

        Example:
            stripe = jobs.limit("stripe", max_rate="90/s", burst=10)


            @jobs.handler(shared_limit=stripe)
            def charge(order_id: int): ...
        """
        if not isinstance(name, str):
            raise TypeError(
                'jobs.limit needs a name, and is no decorator: stripe = jobs.limit("stripe", max_running=5)'
            )
        check_bursts(f"shared limit {name}", {}, settings)
        limit = SharedLimit(name, columns(settings, LimitSettings))
        self._declare_limit(limit, "jobs.limit")
        return limit

    def around(self, function: HookFunction, /) -> HookFunction:
        """Register middleware that runs around every handler of this object, in the handler's thread or task.

        The hook registered first is the outermost. If a hook swallows the handler's exception, the job succeeds.

        Args:
            function: A generator function of `(job, ctx)`. The handler runs at its `yield`, which evaluates to the
                handler's result. It may be async if all handlers are.

        Raises:
            TypeError: The function does not yield, or has other parameters.

        Example:
            @jobs.around
            def timed(job, ctx):
                with statsd.timer(job.job_kind):
                    yield
        """
        self._shared.hooks.append(hook_of(function))
        return function

    def lifespan(self, function: Callable[[], Any], /) -> Lifespan:
        """Register a hook that opens resources before a process's first job, and closes them after its last.

        It runs in each process that serves a handler of this object. If it fails at the start, no job is claimed.
        If it ends while jobs run, the runner shuts down, and jobs that fail meanwhile keep their attempt.
        Several hooks open in the order of their registration, and close in reverse. To use the resources
        elsewhere, enter the decorator's result with `with` or `async with`.

        Args:
            function: A generator function without parameters. Jobs run at its `yield`. An async one runs on the event
                loop of the async handlers.

        Raises:
            TypeError: The function does not yield, or has parameters.

        Example:
            @jobs.lifespan
            async def http_client():
                global client
                async with httpx.AsyncClient() as client:
                    yield
        """
        self._shared.lifespans.append(Lifespan(function))
        return self._shared.lifespans[-1]

    def kind(self, name: str, /) -> Kind[..., Any]:
        """Refer to a kind by name, to enqueue its jobs without importing its handler.

        The result offers `enqueue`, `aenqueue`, `options` and `new`. Pass the handler's arguments by name. They are
        checked against its parameters only if this object has the handler by then.

        Args:
            name: The kind's full name, including any prefix.

        Raises:
            TypeError: The name is empty, or not a string.

        Example:
            jobs.kind("ship_order").options(at="5m").enqueue(session, order_id=7)
        """
        if not isinstance(name, str) or not name:
            raise TypeError(f'jobs.kind needs the name of a kind, such as "ship_order", got {name!r}')
        return NamedKind(name, self._shared)

    @overload
    def enqueue_many(
        self, transaction: Asynchronous, jobs: Iterable[dict[str, Any]]
    ) -> Coroutine[Any, Any, list[int]]: ...
    @overload
    def enqueue_many(self, transaction: object, jobs: Iterable[dict[str, Any]]) -> list[int]: ...
    @overload
    def enqueue_many(self, jobs: Iterable[dict[str, Any]], /) -> list[int]: ...
    def enqueue_many(self, transaction: Any = None, jobs: Any = None) -> Any:
        """Enqueue jobs of any kinds in one statement, all or none. Return their IDs in the same order.

        Args:
            transaction: The connection or session, as for `Kind.enqueue`.
            jobs: Jobs from `Kind.new`.

        Raises:
            TypeError: An item is not a job.
            ValueError: There are more than 500,000 jobs, or more than 256 MiB of JSON.

        Example:
            jobs.enqueue_many(session, [ship_order.new(order_id=number) for number in (7, 8)])
        """
        transaction, jobs = self._shared.connection.pair(transaction, jobs)
        return send_jobs(transaction, ENQUEUE_MANY, _dump_jobs(jobs), list)

    @overload
    def enqueue_batch(
        self, transaction: Asynchronous, jobs: Iterable[dict[str, Any]], *, then: dict[str, Any]
    ) -> Coroutine[Any, Any, int]: ...
    @overload
    def enqueue_batch(self, transaction: object, jobs: Iterable[dict[str, Any]], *, then: dict[str, Any]) -> int: ...
    @overload
    def enqueue_batch(self, jobs: Iterable[dict[str, Any]], /, *, then: dict[str, Any]) -> int: ...
    def enqueue_batch(self, transaction: Any = None, jobs: Any = None, *, then: Any) -> Any:
        """Enqueue jobs, and a callback that runs when all are done, dead or cancelled. Return the callback's ID.

        Args:
            transaction: The connection or session, as for `Kind.enqueue`.
            jobs: At least one job from `Kind.new`.
            then: The callback, from `Kind.new`. If its handler has a parameter `batch`, that receives the counts
                `done`, `dlq`, `failed` and `deleted`. A handler that cannot see them runs only if all jobs are done,
                and otherwise goes to the dead letter queue.

        Raises:
            TypeError: An item is not a job, or the callback was given its own `batch` argument.
            ValueError: The batch is empty, or exceeds the limits of `enqueue_many`.

        Example:
            jobs.enqueue_batch(session, [import_file.new(name) for name in names], then=report.new())
        """
        transaction, jobs = self._shared.connection.pair(transaction, jobs)
        if not isinstance(then, Mapping):
            raise TypeError("then must be a job created with `new`: then=report.new()")
        if "batch" in (then.get("payload") or {}):
            raise TypeError("the callback's `batch` argument would be replaced by the counts: leave it out")
        members = _dump_jobs(jobs)
        if members == "[]":
            raise ValueError("the batch has no jobs: enqueue the callback by itself")
        batch = f'{{"jobs": {members}, "callback": {dump(then)}}}'
        return send_jobs(transaction, ENQUEUE_BATCH, batch, lambda ids: ids[0])

    def signal(
        self,
        *args: Any,
        value: Any = None,
        tenant_id: TenantFilter = ...,
        keep: float | str | timedelta = "30d",
        to: int | None = None,
        replace: bool = False,
    ) -> Any:
        """Send a signal when you commit. Return False if its key has been sent before: the first value wins.

        True means that the signal is stored, and not that a workflow will act on it: a cancelled one accepts it for its
        replay. `status` shows whether a job is waiting.

        Args:
            *args: The connection or session as for `Kind.enqueue`, which you can leave out to use the default. Then
                the key, and optionally the value.
            value: What `ctx.wait` returns, up to 64 KiB of JSON. It keeps its Decimals, but integer keys become text.
            tenant_id: The tenant of the jobs that wait for it. None matches only jobs without a tenant, also with `to`.
            keep: How long jobs that are not waiting yet can still get it.
            to: The ID of the only job that is to get it, which also supplies the tenant. The call returns False if
                that job is done or does not exist.
            replace: Correct the value. A workflow that has received the old one gets the new one at its next retry or
                replay, unless it has saved a step or begun a wait since.

        Raises:
            TypeError: There is no connection or no key, or the value is not JSON.
            ValueError: The key is not a text of 1 to 255 bytes, or with `to` 1 to 200, or `tenant_id` is not a UUID.

        Example:
            jobs.signal(session, "review", {"by": "steward"}, to=job_id)
        """
        transaction, args = self._shared.connection.split(args)
        if not 1 <= len(args) <= (2 if value is None else 1):
            raise TypeError('signal() takes a key and a value: jobs.signal(session, "review", "yes", to=job_id)')
        if isinstance(args[0], Signal) and args[0].own and to is None:
            raise TypeError("a Signal with own=True is sent with to=job_id")
        key = Signal(args[0].key if isinstance(args[0], Signal) else args[0], own=to is not None).key
        plain, decimals = with_decimals(args[1] if len(args) > 1 else value)
        signal = {"key": key, "value": plain, "decimals": dump(decimals)}
        note = WITH_DECIMALS if decimals is not None or replace else ""  # a correction also replaces the old note
        if tenant_id is None and (to is not None or key.startswith("job/")):
            tenant_id = UUID(int=0)  # no tenant; given NULL, the database takes that of the addressed job
        tenant = None if tenant_id is ... else checked_tenant_id(tenant_id)
        options: dict[str, Any] = {"tenant_id": tenant, "keep": interval_text("keep", keep)}
        if to is None and not replace:  # a login may have been granted only mdm.send_signal
            return send_jobs(transaction, SEND_SIGNAL + note, dump(signal | options), lambda rows: rows[0])
        options |= {"job_id": None if to is None else checked_job_id(to), "replace": bool(replace)}
        return send_jobs(transaction, PUT_SIGNAL + note, dump({**signal, "options": options}), lambda rows: rows[0])

    @overload
    def status(
        self,
        transaction: Asynchronous,
        job_id: int,
        *,
        wait: float | str | timedelta | None = None,
        follow: bool = False,
        tenant_id: TenantFilter = ...,
    ) -> Coroutine[Any, Any, JobStatus | None]: ...
    @overload
    def status(
        self,
        transaction: object,
        job_id: int,
        *,
        wait: float | str | timedelta | None = None,
        follow: bool = False,
        tenant_id: TenantFilter = ...,
    ) -> JobStatus | None: ...
    @overload
    def status(
        self,
        job_id: int,
        /,
        *,
        wait: float | str | timedelta | None = None,
        follow: bool = False,
        tenant_id: TenantFilter = ...,
    ) -> JobStatus | None: ...
    def status(
        self,
        transaction: Any = None,
        job_id: Any = None,
        *,
        wait: float | str | timedelta | None = None,
        follow: bool = False,
        tenant_id: TenantFilter = ...,
    ) -> Any:
        """Return a job's `JobStatus`, with progress and result, or None if it does not exist or has been purged.

        Args:
            transaction: The connection or session, as for `Kind.enqueue`.
            job_id: What `enqueue` returned.
            wait: Wait up to this long, such as "30s", for the job to end. `finished` tells whether it has.
            follow: After `ctx.continue_with`, return the latest job of the workflow instead. With `wait`, that gives
                the final result.
            tenant_id: Treat the job as unknown unless it has this tenant. None matches only a job without a tenant.

        Raises:
            ValueError: `job_id` is not a 64-bit integer, `wait` is not a duration, or `tenant_id` is not a UUID.
            RuntimeError: Waiting could only hang: the open transaction has enqueued the job, or keeps its snapshot.

        Example:
            jobs.status(session, job_id, wait="30s").result
        """
        transaction, job_id = self._shared.connection.pair(transaction, job_id)
        seconds = seconds_of("wait", wait) or 0
        return job_status(transaction, checked_job_id(job_id), seconds, follow=follow, tenant_id=tenant_id)

    @overload
    def find(
        self,
        transaction: Asynchronous,
        *,
        ids: Iterable[int] | None = None,
        tenant_id: TenantFilter = ...,
        kind: Kind[..., Any] | str | Kind[..., Any] | Iterable[Kind[..., Any] | str] | None = None,
        status: str | Iterable[str] | None = None,
        before: int | None = None,
        limit: int | None = None,
    ) -> Coroutine[Any, Any, list[JobStatus]]: ...
    @overload
    def find(
        self,
        transaction: object = None,
        *,
        ids: Iterable[int] | None = None,
        tenant_id: TenantFilter = ...,
        kind: Kind[..., Any] | str | Kind[..., Any] | Iterable[Kind[..., Any] | str] | None = None,
        status: str | Iterable[str] | None = None,
        before: int | None = None,
        limit: int | None = None,
    ) -> list[JobStatus]: ...
    def find(
        self,
        transaction: Any = None,
        *,
        ids: Iterable[int] | None = None,
        tenant_id: TenantFilter = ...,
        kind: Kind[..., Any] | str | Kind[..., Any] | Iterable[Kind[..., Any] | str] | None = None,
        status: str | Iterable[str] | None = None,
        before: int | None = None,
        limit: int | None = None,
    ) -> Any:
        """Return the `JobStatus` of each job that matches all arguments, newest first, in one query.

        A page holds 4 MiB of results that exceed 64 KiB. Further ones have a `result_error`: read those with `status`.

        Args:
            transaction: The connection or session, as for `Kind.enqueue`.
            ids: Up to 10,000 job IDs. Unknown ones are left out.
            tenant_id: The tenant of the jobs. None matches only jobs without a tenant; unless you give `ids`, a page
                then finds done jobs only among the next 100,000 jobs, and can be short although more follow.
            kind: A kind or its name, or several. The default is all, also those of other `Jobs` objects.
            status: "pending", "running", "done", "dead" (or "dlq") or "cancelled" (or "failed"), or several.
            before: The last `job_id` of the previous page.
            limit: The size of a page, up to 10,000. The default is 50, or all of `ids`.

        Raises:
            PermissionError: The login lacks `execute` on `mdm.get_jobs`.
            TypeError: Neither `ids` nor `tenant_id` is given.
            ValueError: An argument is invalid.

        Example:
            page = jobs.find(session, tenant_id=account.id, kind=export, status="dead")
        """
        transaction = self._shared.connection.get() if transaction is None else transaction
        return find(transaction, ids=ids, tenant_id=tenant_id, kind=kind, status=status, before=before, limit=limit)

    @overload
    def cancel(
        self, transaction: Asynchronous, job_id: int, *, reason: str | None = None, tenant_id: TenantFilter = ...
    ) -> Coroutine[Any, Any, bool]: ...
    @overload
    def cancel(
        self, transaction: object, job_id: int, *, reason: str | None = None, tenant_id: TenantFilter = ...
    ) -> bool: ...
    @overload
    def cancel(self, job_id: int, /, *, reason: str | None = None, tenant_id: TenantFilter = ...) -> bool: ...
    def cancel(
        self, transaction: Any = None, job_id: Any = None, *, reason: str | None = None, tenant_id: TenantFilter = ...
    ) -> Any:
        """Cancel a job when you commit. Return False if it does not exist, or has finished and needs no repair.

        A running handler is told to stop, and `JobStatus.cancelled` becomes true. The login must own the schema,
        have `mdm_admin`, or have been granted `execute` on `mdm.cancel_job`; otherwise your driver raises an error.

        Args:
            transaction: The connection or session, as for `Kind.enqueue`.
            job_id: What `enqueue` returned. If that job has continued in another, that one is cancelled.
            reason: Stored with the job and in the audit log.
            tenant_id: Treat the job as unknown unless it has this tenant. None matches only a job without a tenant.

        Raises:
            PermissionError: With `tenant_id`, this replaces the driver's error for a missing grant.
            ValueError: `job_id` is not a 64-bit integer, or `tenant_id` is not a UUID.

        Example:
            jobs.cancel(session, job_id, reason="the order was withdrawn")
        """
        return cancel(*self._shared.connection.pair(transaction, job_id), tenant_id, reason)

    @overload
    def retry(
        self, transaction: Asynchronous, job_id: int, *, reason: str | None = None, tenant_id: TenantFilter = ...
    ) -> Coroutine[Any, Any, bool]: ...
    @overload
    def retry(
        self, transaction: object, job_id: int, *, reason: str | None = None, tenant_id: TenantFilter = ...
    ) -> bool: ...
    @overload
    def retry(self, job_id: int, /, *, reason: str | None = None, tenant_id: TenantFilter = ...) -> bool: ...
    def retry(
        self, transaction: Any = None, job_id: Any = None, *, reason: str | None = None, tenant_id: TenantFilter = ...
    ) -> Any:
        """Replay a dead or cancelled job when you commit. It keeps its ID and steps, and gets all its attempts again.

        Return False if the job does not exist or has another status, if a newer job has its idempotency key, or if a
        workflow could overlap another run of a schedule with `overlap=False`.

        Args:
            transaction: The connection or session, as for `Kind.enqueue`.
            job_id: What `enqueue` returned. If that job has continued in another, that one is replayed.
            reason: Stored in the audit log.
            tenant_id: Treat the job as unknown unless it has this tenant. None matches only a job without a tenant.

        Raises:
            PermissionError: The login lacks `execute` on `mdm.retry_job`.
            ValueError: `job_id` is not a 64-bit integer, or `tenant_id` is not a UUID.

        Example:
            jobs.retry(session, job_id, tenant_id=account.id)
        """
        transaction, job_id = self._shared.connection.pair(transaction, job_id)
        return observed(transaction, lambda: retry(transaction, job_id, tenant_id, reason), self._kinds.values())

    @overload
    def counts(
        self, transaction: Asynchronous, *, kind: Kind[..., Any] | str | None = None
    ) -> Coroutine[Any, Any, JobCounts]: ...
    @overload
    def counts(self, transaction: object = None, *, kind: Kind[..., Any] | str | None = None) -> JobCounts: ...
    def counts(self, transaction: Any = None, *, kind: Kind[..., Any] | str | None = None) -> Any:
        """Count the unfinished and dead jobs of these handlers, and all live runners. Return `JobCounts`.

        The counts are exact, so a long queue takes longer. The login must own the schema, or have `mdm_monitor`,
        `mdm_worker` or `mdm_admin`; otherwise your driver raises an error.

        Args:
            transaction: The connection or session, as for `Kind.enqueue`.
            kind: A kind or its name. Count only its jobs, and the runners that serve it.

        Example:
            jobs.counts(session, kind="ship_order").pending
        """
        transaction = self._shared.connection.get() if transaction is None else transaction
        name = None if kind is None else name_of(kind)
        return query(transaction, COUNTS, dump({"kinds": [name] if name else list(self), "kind": name}), read_counts)

    @property
    def schedules(self) -> Schedules:
        """The `Schedules` that the application creates at run time, such as one for each customer."""
        return Schedules(self._shared.connection, self._kinds.values())

    @overload
    def create_tenant(
        self, transaction: Asynchronous, tenant_id: UUID | str, *, name: str = ""
    ) -> Coroutine[Any, Any, bool]: ...
    @overload
    def create_tenant(self, transaction: object, tenant_id: UUID | str, *, name: str = "") -> bool: ...
    @overload
    def create_tenant(self, tenant_id: UUID | str, /, *, name: str = "") -> bool: ...
    def create_tenant(self, transaction: Any = None, tenant_id: Any = None, *, name: str = "") -> Any:
        """Create a tenant when you commit. If it exists, change nothing and return False.

        Your driver raises an error if the login is bound to tenants, or a platform owns the table of tenants.

        Args:
            transaction: The connection or session, as for `Kind.enqueue`.
            tenant_id: A UUID. Use `UUID(int=pk)` for an integer key, and `uuid.uuid5` for a text.
            name: What operators see in the dashboard and the command line.

        Raises:
            PermissionError: The login lacks the grant that the guide on tenants gives.
            ValueError: `tenant_id` is not a UUID, or PostgreSQL cannot store a character of `name`.

        Example:
            jobs.create_tenant(session, account.id, name=account.name)
        """
        return tenants.create(*tenants.resolve(self._shared.connection, transaction, tenant_id), name)

    @overload
    def rename_tenant(
        self, transaction: Asynchronous, tenant_id: UUID | str, name: str
    ) -> Coroutine[Any, Any, bool]: ...
    @overload
    def rename_tenant(self, transaction: object, tenant_id: UUID | str, name: str) -> bool: ...
    @overload
    def rename_tenant(self, tenant_id: UUID | str, name: str, /) -> bool: ...
    @overload
    def rename_tenant(self, tenant_id: UUID | str, /, *, name: str) -> bool: ...
    def rename_tenant(self, transaction: Any = None, tenant_id: Any = None, name: Any = None) -> Any:
        """Change a tenant's name when you commit. Return False if the tenant does not exist.

        Your driver raises an error if the login is bound to other tenants, or a platform owns the table of tenants.

        Args:
            transaction: The connection or session, as for `Kind.enqueue`.
            tenant_id: The tenant.
            name: What operators see. "" removes the name. The audit log records the change, but neither name.

        Raises:
            PermissionError: The login lacks `execute` on `mdm.rename_tenant`.
            ValueError: `tenant_id` is not a UUID, or PostgreSQL cannot store a character of `name`.

        Example:
            jobs.rename_tenant(session, account.id, "Acme Ltd")
        """
        return tenants.rename(*tenants.resolve_with(self._shared.connection, transaction, tenant_id, name))

    @overload
    def set_tenant_limit(
        self,
        transaction: Asynchronous,
        tenant_id: UUID | str,
        kind: Kind[..., Any] | SharedLimit | str,
        *,
        max_running: int | EllipsisType | None = ...,
        max_rate: str | EllipsisType | None = ...,
        burst: int | None = None,
    ) -> Coroutine[Any, Any, None]: ...
    @overload
    def set_tenant_limit(
        self,
        transaction: object,
        tenant_id: UUID | str,
        kind: Kind[..., Any] | SharedLimit | str,
        *,
        max_running: int | EllipsisType | None = ...,
        max_rate: str | EllipsisType | None = ...,
        burst: int | None = None,
    ) -> None: ...
    @overload
    def set_tenant_limit(
        self,
        tenant_id: UUID | str,
        kind: Kind[..., Any] | SharedLimit | str,
        /,
        *,
        max_running: int | EllipsisType | None = ...,
        max_rate: str | EllipsisType | None = ...,
        burst: int | None = None,
    ) -> None: ...
    def set_tenant_limit(
        self,
        transaction: Any = None,
        tenant_id: Any = None,
        kind: Any = None,
        *,
        max_running: int | EllipsisType | None = ...,
        max_rate: str | EllipsisType | None = ...,
        burst: int | None = None,
    ) -> Any:
        """Override a limit for one tenant when you commit. Omitted settings stay, and deployments keep the override.

        Your driver raises an error if the tenant, kind or limit does not exist, or the login is bound to tenants.

        Args:
            transaction: The connection or session, as for `Kind.enqueue`.
            tenant_id: The tenant.
            kind: A kind or a shared limit, or its name.
            max_running: Replaces `max_running_per_tenant`. With 0, no job starts. None removes the override.
            max_rate: Replaces `max_rate_per_tenant`, such as "20/s". None removes the override, with its burst.
            burst: Goes with `max_rate`. The default is the tenant's earlier burst, then `burst_per_tenant`, then 20.

        Raises:
            PermissionError: The login lacks `execute` on `mdm.set_tenant_limit`.
            TypeError: No setting is given.
            ValueError: A setting is invalid, or `tenant_id` is not a UUID.

        Example:
            jobs.set_tenant_limit(session, account.id, export, max_running=5)
        """
        target = tenants.resolve_with(self._shared.connection, transaction, tenant_id, kind)
        return tenants.set_limit(*target, max_running=max_running, max_rate=max_rate, burst=burst)

    @overload
    def purge_tenant(
        self, transaction: Asynchronous, tenant_id: UUID | str, *, reason: str
    ) -> Coroutine[Any, Any, int]: ...
    @overload
    def purge_tenant(self, transaction: object, tenant_id: UUID | str, *, reason: str) -> int: ...
    @overload
    def purge_tenant(self, tenant_id: UUID | str, /, *, reason: str) -> int: ...
    def purge_tenant(self, transaction: Any = None, tenant_id: Any = None, *, reason: str) -> Any:
        """Cancel and permanently erase all of a tenant's jobs when you commit. Return how many there were.

        Their steps and results go too, as do the tenant's schedules, signals and shared values. No `on_death` handler
        runs. The tenant, its name, its limits and platform data stay. Make this the last call of the transaction:
        deleting your own rows after it can deadlock with a handler.

        Args:
            transaction: The connection or session, as for `Kind.enqueue`.
            tenant_id: The tenant.
            reason: Stays in the audit log, so leave personal data out.

        Raises:
            PermissionError: The login lacks `execute` on `mdm.cancel_and_purge_tenant`.
            ValueError: `tenant_id` is not a UUID, or `reason` is empty.

        Example:
            jobs.purge_tenant(session, account.id, reason="account closed")
        """
        return tenants.purge(*tenants.resolve(self._shared.connection, transaction, tenant_id), reason)

    def install(self, dsn: Any = None, *, no_roles: bool | None = None) -> None:
        """Install or upgrade the schema, and apply these kinds' settings and schedules. Call it at each deployment.

        It uses its own connections and commits. It is safe to repeat.

        Args:
            dsn: A connection string, a SQLAlchemy URL, or a function that returns one for each new connection.
                The default is JOBRUNNER_DSN_FROM, then JOBRUNNER_DSN, then the PG* variables.
            no_roles: Whether a new installation creates no roles, so that this login owns everything. By default
                that depends on whether the login may create roles.

        Raises:
            ConnectError: The database cannot be reached.
            SchemaError: The login may not install the schema, or the schema is newer than this package.
            UsageError: The connection string or a handler is invalid.

        Example:
            jobs.install(engine.url)
        """
        import_lazy_submodules_around(self)
        install(dsn_of(dsn), dict(self), no_roles=no_roles)

    def running(
        self,
        dsn: Any = None,
        *,
        concurrency: int = 4,
        grace: float | str | timedelta = 30.0,
        kinds: Kind[..., Any] | Iterable[Kind[..., Any] | str] = (),
        queues: Iterable[str] = (),
    ) -> AbstractAsyncContextManager[None]:
        """Run jobs in this process during an `async with` block.

        Async handlers run on the caller's event loop, so they can share its pools. Plain ones run in threads.

        Args:
            dsn: As for `install`.
            concurrency: How many jobs run at once.
            grace: How long running jobs may take at the end of the block, in seconds or as a duration. Keep it below
                the time after which your server or container kills the process.
            kinds: The kinds to run, or their names or patterns. The default is all.
            queues: The queues to run, in addition to `kinds`.

        Raises:
            ConnectError: The database cannot be reached.
            SchemaError: The schema is missing or too old.
            UsageError: The connection string is invalid, a kind or queue has no handler, or the Django app uses
                another database.

        Example:
            @asynccontextmanager
            async def lifespan(app):
                async with jobs.running(engine.url, grace=5):
                    yield
        """
        seconds = grace if isinstance(grace, int | float) else parse_duration(grace).total_seconds()
        import_lazy_submodules_around(self)
        handlers = choose(dict(self), listed_names(kinds), listed_names(queues))
        return running(dsn_of(dsn), handlers, known=list(self), concurrency=concurrency, grace_seconds=seconds)

    def _register(
        self, function: Callable[Q, R], name: str | None, settings: Mapping[str, Any], schedule: Schedule
    ) -> Kind[Q, R]:
        name = self._new_name(function, name)
        kind = self._make_kind(name, function, settings, schedule)
        self._kinds[name] = kind
        return kind

    def _new_name(self, function: Callable[..., Any], name: str | None) -> str:
        if not name:
            name = f"{function.__module__}.{function.__name__}" if self._dotted_names else function.__name__
        kind = self._shared.prefix + name
        if kind in self._kinds and not _is_imported_again(self._kinds[kind]._function, function):
            raise ValueError(
                f'kind {kind} has two handlers: add name="another_{name}" to the decorator that you wrote last'
            )
        return kind

    def _make_kind(
        self, name: str, function: Callable[Q, R], settings: Mapping[str, Any], schedule: Schedule = None
    ) -> Kind[Q, R]:
        return Kind(name, function, schedule=schedule, **self._kind_options(name, settings))

    def _declare_limit(self, limit: SharedLimit, source: str) -> None:
        known = next((each for each in self._shared.limits if each.name == limit.name), None)
        if known is None:
            self._shared.limits.append(limit)
        elif known != limit:
            raise ValueError(
                f"{source}: shared limit {limit.name} is declared as both {known.settings} and {limit.settings}:"
                " declare it once, and import it where you need it"
            )

    def _kind_options(self, name: str, settings: Mapping[str, Any]) -> dict[str, Any]:
        """Return the arguments of a `Kind` that depend on its settings and on this object."""
        warn_of_idle_settings(name, self._defaults, settings)
        check_bursts(name, self._defaults, settings)
        stored = {**self._defaults, **settings}
        check_lock_key_limit(name, stored)
        if isinstance(limit := stored.get("shared_limit"), SharedLimit):  # it may come from another `Jobs`
            self._declare_limit(limit, name)
        queue = stored.pop("queue", DEFAULT_QUEUE)
        retry_on = stored.pop("retry_on", None)
        return {"settings": columns(stored, Settings), "queue": queue, "retry_on": retry_on, "shared": self._shared}


def _checked(settings: Mapping[str, Any]) -> Mapping[str, Any]:
    """Report a wrong setting at the line that has it."""
    columns(settings, HandlerSettings)
    queue = settings.get("queue", DEFAULT_QUEUE)
    if not isinstance(queue, str) or not QUEUE_NAME.fullmatch(queue):
        raise ValueError(f"queue must be a name without spaces or commas, got {queue!r}")
    return settings


def listed_names(given: Kind[..., Any] | Iterable[Kind[..., Any] | str]) -> list[str]:
    """Return the names in the argument `kinds` or `queues` of `Jobs.running`."""
    if isinstance(given, Kind):
        return [given.job_kind]
    return given.split(",") if isinstance(given, str) else [name_of(each) for each in given]


def _dump_jobs(jobs: Iterable[object]) -> str:
    """Write jobs as a JSON array. The limits are checked on the way, before they cost the server any memory."""
    texts = []
    size_bytes = 0
    for job in jobs:
        if not isinstance(job, Mapping):
            raise TypeError("expected jobs created with `new`: [ship_order.new(order_id=7), ...]")
        if isinstance(job, BatchCallback):
            raise TypeError(f"{job['job_kind']}: batch is missing: pass it, or use this job as then= of enqueue_batch")
        texts.append(dump(job))
        size_bytes += len(texts[-1])
        if len(texts) > MAX_JOBS_PER_CALL or size_bytes > MAX_BYTES_PER_CALL:
            raise ValueError(
                f"one call takes at most {MAX_JOBS_PER_CALL:,} jobs and {MAX_BYTES_PER_CALL // 2**20} MiB of JSON:"
                " split them into several calls"
            )
    return f"[{','.join(texts)}]"


def _is_imported_again(earlier: Callable[..., Any], function: Callable[..., Any]) -> bool:
    """Return whether a function comes from a new import of an earlier one's module, whose first import failed."""
    old, new = (getattr(inspect.unwrap(each), "__globals__", {}) for each in (earlier, function))
    is_same_module = all(key in old and old[key] == new.get(key) for key in ("__name__", "__file__"))
    return is_same_module and old is not new
