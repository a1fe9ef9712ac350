"""A job kind: a handler function, and the way to enqueue its jobs."""

# An object that fits the form for an asynchronous driver fits the other as well. The first form wins.
# mypy: disable-error-code="overload-overlap"

from __future__ import annotations

import copy
import functools
import sys
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar, Unpack, overload

from jobrunner.db.transaction import ENQUEUE, ask
from jobrunner.payload import Parameters, dump
from jobrunner.settings import Options, columns

if TYPE_CHECKING:
    from jobrunner.job import Context, Handler, Job

P = ParamSpec("P")  # the parameters that the payload fills
Q = ParamSpec("Q")  # all parameters of the function
R = TypeVar("R")

Schedule = Mapping[str, str] | None


class Asynchronous(Protocol):
    """The connection or session of an asynchronous driver."""

    def close(self) -> Awaitable[None]:
        """Close it."""


class Kind(Generic[Q, R]):
    """A kind of job: the function that does its work, which can be called as before, and the way to enqueue one.

    Types can leave out only the first parameters of a function: type checkers know `job, ctx` and `ctx` there.
    """

    def __init__(self, name: str, function: Callable[Q, R], settings: Mapping[str, Any], schedule: Schedule) -> None:
        functools.update_wrapper(self, function)
        self.job_kind, self.kind_settings, self.kind_schedule = name, settings, schedule
        self._function: Callable[..., R] = function
        self._parameters = Parameters(function, name)
        self._options: dict[str, Any] = {}
        if schedule:
            self._parameters.payload()  # refuses parameters that need a value

    def __call__(self, /, *args: Q.args, **kwargs: Q.kwargs) -> R:
        """Call the function itself."""
        return self._function(*args, **kwargs)

    def options(self, **options: Unpack[Options]) -> Kind[Q, R]:
        """Set options for a job: `ship_order.options(key="order-7", at=tomorrow).enqueue(session, order_id=7)`."""
        if (at := options.get("at")) is not None and (not isinstance(at, datetime) or at.utcoffset() is None):
            raise ValueError(f"at={at} has no offset from UTC: use datetime.now(UTC), or another time zone")
        chosen = copy.copy(self)
        chosen._options = self._options | columns(options, Options)
        return chosen

    @overload
    def new(self: Kind[Concatenate[Job, Context, P], R], /, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]: ...
    @overload
    def new(self: Kind[Concatenate[Context, P], R], /, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]: ...
    @overload
    def new(self: Kind[P, R], /, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]: ...
    def new(self: Kind[..., Any], /, *args: Any, **kwargs: Any) -> dict[str, Any]:
        """Return a job for `Jobs.enqueue_many`. Raises TypeError for an argument that is missing or unknown."""
        job = {"job_kind": self.job_kind, "payload": self._parameters.payload(*args, **kwargs), **self._options}
        if traceparent := _traceparent():
            job["context"] = {"traceparent": traceparent, **self._options.get("context", {})}
        return job

    @overload
    def enqueue(
        self: Kind[Concatenate[Job, Context, P], R], transaction: Asynchronous, /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, int]: ...
    @overload
    def enqueue(
        self: Kind[Concatenate[Context, P], R], transaction: Asynchronous, /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, int]: ...
    @overload
    def enqueue(
        self: Kind[P, R], transaction: Asynchronous, /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, int]: ...
    @overload
    def enqueue(
        self: Kind[Concatenate[Job, Context, P], R], transaction: object, /, *args: P.args, **kwargs: P.kwargs
    ) -> int: ...
    @overload
    def enqueue(
        self: Kind[Concatenate[Context, P], R], transaction: object, /, *args: P.args, **kwargs: P.kwargs
    ) -> int: ...
    @overload
    def enqueue(self: Kind[P, R], transaction: object, /, *args: P.args, **kwargs: P.kwargs) -> int: ...
    def enqueue(self: Kind[..., Any], transaction: object = None, /, *args: Any, **kwargs: Any) -> Any:
        """Enqueue a job in the caller's transaction and return its id; from an asynchronous driver, an awaitable of it.

        `transaction` is what holds the transaction: a connection of psycopg, asyncpg, pg8000 or Django, a session or
        connection of SQLAlchemy. Raises TypeError for an argument that is missing or unknown.
        """
        return ask(transaction, ENQUEUE, dump(self.new(*args, **kwargs)), lambda ids: ids[0])

    def handler(self) -> Handler:
        """Return the function in the form that the runner calls, with a job and a context."""
        function, given, read = self._function, self._parameters.given, self._parameters.reader()

        def run(job: Job, ctx: Context) -> Any:
            own = {"job": job, "ctx": ctx}
            return function(**{name: own[name] for name in given}, **read(job.payload))

        functools.update_wrapper(run, self)  # with its marks: the settings, and what `needs` says
        del vars(run)["__wrapped__"]  # its parameters are not those of the function
        return run


def _traceparent() -> str | None:
    """Return the trace that the application is in, if it uses OpenTelemetry. The run of the job is a part of it."""
    if "opentelemetry.trace" not in sys.modules:
        return None
    from opentelemetry import propagate

    carrier: dict[str, str] = {}
    propagate.inject(carrier)
    return carrier.get("traceparent")
