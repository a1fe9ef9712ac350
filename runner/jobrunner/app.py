"""What an application writes: `jobs = Jobs()`, handlers below `@jobs.handler`, and `ship_order.enqueue(...)`."""

# An object that fits the form for an asynchronous driver fits the other as well. The first form wins.
# mypy: disable-error-code="overload-overlap"

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from typing import Any, Final, Unpack, overload

from jobrunner.db.transaction import ENQUEUE_MANY, ask
from jobrunner.job import Handler
from jobrunner.kind import Asynchronous, Kind, Q, R, Schedule
from jobrunner.payload import dump
from jobrunner.settings import Settings, columns


class Decorator:
    """What `@jobs.handler` is, with settings or without."""

    def __init__(
        self,
        kinds: dict[str, Kind[..., Any]],
        name: str | None,
        settings: Mapping[str, Any],
        schedule: Schedule = None,
    ) -> None:
        self._kinds, self._name, self._settings, self._schedule = kinds, name, settings, schedule

    @overload
    def __call__(self, function: Callable[Q, R], /) -> Kind[Q, R]: ...
    @overload
    def __call__(self, name: str | None = None, /, **settings: Unpack[Settings]) -> Decorator: ...
    def __call__(self, function: Callable[..., Any] | str | None = None, /, **settings: Any) -> Any:
        """Make a function the handler of a kind, which has the function's name unless another comes first."""
        if function is None or isinstance(function, str):
            return Decorator(self._kinds, function, columns(settings, Settings))
        name = self._name or function.__name__
        if name in self._kinds:
            raise ValueError(f'kind {name} has two handlers: name one of them, with @jobs.handler("another_{name}")')
        self._kinds[name] = Kind(name, function, self._settings, self._schedule)
        return self._kinds[name]


class Jobs(Mapping[str, "Handler"]):
    """The job kinds of an application: a mapping of kinds to handlers, as a dict HANDLERS is."""

    def __init__(self) -> None:
        self._kinds: dict[str, Kind[..., Any]] = {}
        self.handler: Final = Decorator(self._kinds, None, {})

    def __getitem__(self, kind: str) -> Handler:
        return self._kinds[kind].handler()

    def __iter__(self) -> Iterator[str]:
        return iter(self._kinds)

    def __len__(self) -> int:
        return len(self._kinds)

    def every(
        self, cron: str, /, *, timezone: str = "UTC", missed: str = "once", **settings: Unpack[Settings]
    ) -> Decorator:
        """Make a function the handler of a kind, and enqueue a job of it at these times (mdm.set_schedule)."""
        if not isinstance(cron, str):
            raise TypeError('@jobs.every needs its times: write @jobs.every("0 2 * * *")')
        schedule = {"cron": cron, "timezone": timezone, "missed": missed}
        return Decorator(self._kinds, None, columns(settings, Settings), schedule)

    @overload
    def enqueue_many(
        self, transaction: Asynchronous, jobs: Iterable[dict[str, Any]]
    ) -> Coroutine[Any, Any, list[int]]: ...
    @overload
    def enqueue_many(self, transaction: object, jobs: Iterable[dict[str, Any]]) -> list[int]: ...
    def enqueue_many(self, transaction: object, jobs: Iterable[dict[str, Any]]) -> Any:
        """Enqueue jobs made by `new`, of any kinds, in one call: all or none. Returns their ids in this order."""
        made = list(jobs)
        if not all(isinstance(job, Mapping) for job in made):
            raise TypeError("enqueue_many takes jobs that `new` has made: [ship_order.new(order_id=7), ...]")
        return ask(transaction, ENQUEUE_MANY, dump(made), list)
