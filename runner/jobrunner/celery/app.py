"""`attach`, and the `Jobs` that it returns."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager
from datetime import timedelta
from functools import partial
from typing import Any, Final

from jobrunner.app import PROJECT_JOBS, Jobs
from jobrunner.celery import beat, internals, process
from jobrunner.celery.backend import Backend
from jobrunner.celery.control import Control
from jobrunner.celery.db import Database
from jobrunner.celery.publishing import Publisher
from jobrunner.celery.routing import Routing
from jobrunner.celery.running import Executor
from jobrunner.deploy.api import dsn_of
from jobrunner.errors import UsageError
from jobrunner.execution.outcome import outcome_of
from jobrunner.job import Context, Handler, Job
from jobrunner.kind import Kind, Schedule
from jobrunner.worker.config import RunnerConfig

JOBS_ATTRIBUTE: Final = "_jobrunner_jobs"


def attach(app: Any, *, connection: Callable[[], Any] | None = None, dsn: Any = None, beat: bool | None = None) -> Jobs:
    """Store the tasks of a Celery application as jobs, and return the `Jobs` that runs them.

    Call it in every process that sends or runs tasks. It neither reads the configuration nor connects, so it can
    follow `Celery(...)` directly. The result also takes native handlers and middleware.

    Args:
        app: The Celery application.
        connection: Returns the connection or session whose transaction `.delay()` joins, or None to commit at once.
            Not needed in Django.
        dsn: A connection string or SQLAlchemy URL for results, and for tasks that join no transaction. The default is
            Django's database, then JOBRUNNER_DSN, then the PG* variables. A runner uses its own database.
        beat: Whether runners send the entries of `beat_schedule`. By default they do, unless the application has
            another `beat_scheduler` or django-celery-beat.

    Raises:
        TypeError: `app` is not a Celery application, or `connection` is not a function.
        ValueError: The application is attached already.
        UsageError: This version of Celery is not supported.

    Example:
        app = Celery("shop")
        jobs = attach(app)
    """
    internals.require_supported(app)
    if JOBS_ATTRIBUTE in vars(app):
        raise ValueError("this Celery application is attached already: call attach once, and import its result")
    jobs = CeleryJobs(app, connection, dsn, beat)
    vars(app)[JOBS_ATTRIBUTE] = jobs
    PROJECT_JOBS[id(jobs)] = jobs
    return jobs


class CeleryJobs(Jobs):
    """A `Jobs` that gets its Celery kinds when it is first read, because the tasks are defined after `attach`."""

    def __init__(self, app: Any, connection: Callable[[], Any] | None, dsn: Any, beat: bool | None) -> None:
        super().__init__(connection=connection)
        self._app = app
        self._beat = beat
        self._database = Database(dsn, connection)
        self._routing = Routing(app)
        self._publisher = Publisher(app, self._database, self._routing, self._kind_named)
        self._executor = Executor(app, self._database, self._publisher)
        self._celery_kinds: set[str] = set()
        self._loaded_tasks: int | None = None
        internals.replace_broker(app, self._publisher.publish, Control(app, self._database))
        internals.replace_backend(app, partial(Backend, app, self._database), self._publisher.refuse_endless_wait)
        internals.on_beat_start(app, self._refuse_second_scheduler)

    def __getitem__(self, kind: str) -> Handler:
        return self._kind_named(kind).handler()

    def __iter__(self) -> Iterator[str]:
        self._load()
        return super().__iter__()

    def __len__(self) -> int:
        self._load()
        return super().__len__()

    @asynccontextmanager
    async def running(
        self,
        dsn: Any = None,
        *,
        concurrency: int = 1,
        grace: float | str | timedelta = 30.0,
        kinds: Iterable[str] = (),
        queues: Iterable[str] = (),
    ) -> AsyncIterator[None]:
        """As `Jobs.running`, but with one job at a time by default."""
        where = self._database.dsn() if dsn is None else dsn_of(dsn)
        runner = super().running(where, concurrency=concurrency, grace=grace, kinds=kinds, queues=queues)
        self._database.use(where)
        await asyncio.to_thread(process.announce_start, self._app, concurrency)
        try:
            async with runner:
                yield
        finally:
            await asyncio.to_thread(process.announce_end, self._app)
            self._database.close()

    def _kind_named(self, name: str) -> Kind[..., Any]:
        self._load()
        return self._kinds[name]

    def _load(self) -> None:
        """Import the tasks, and register the kinds of those that are new. Raises UsageError."""
        app = self._app
        if self._loaded_tasks is None:
            try:
                internals.import_tasks(app)
            except Exception as error:
                found = outcome_of(error)
                raise UsageError(f"the Celery tasks cannot be imported: {found.text}: see {found.where}") from error
        if self._loaded_tasks == len(app.tasks):
            return
        process.refuse_unsupported(app)
        entries = beat.entries(app) if beat.is_ours(app, self._beat) else []
        for name, settings in self._routing.kinds(entry.options.get("queue") for entry in entries):
            self._add(name, self._executor.run, settings)
        for entry in entries:
            queue = self._routing.queue_of_call(entry.task, entry.options)
            settings = {"queue": queue, "description": f"Sends {entry.task}"}
            self._add(entry.kind, partial(beat.send, app, self._database, entry), settings, entry.schedule)
        self._loaded_tasks = len(app.tasks)

    def _add(self, name: str, call: Handler, settings: Mapping[str, Any], schedule: Schedule = None) -> None:
        def celery_task(job: Job, ctx: Context) -> Any:
            return call(job, ctx)

        if name in self._kinds.keys() - self._celery_kinds:
            raise UsageError(f"{name} is both a Celery task and a native handler: give the handler another name")
        vars(celery_task)["owns_process"] = self._prepare_process
        try:
            self._kinds[name] = self._make_kind(name, celery_task, settings, schedule)
        except (TypeError, ValueError) as error:
            raise UsageError(f"job_settings of {name}: {error}") from None
        self._celery_kinds.add(name)

    def _prepare_process(self, config: RunnerConfig) -> None:
        self._database.use(config.target)
        self._executor.may_exit = config.supervised and config.concurrency == 1
        process.take_over(self._app, config, sends_beat=beat.is_ours(self._app, self._beat))

    def _refuse_second_scheduler(self) -> None:
        if beat.is_ours(self._app, self._beat) and self._app.conf.beat_schedule:
            raise SystemExit(
                "the runners send beat_schedule themselves, so `celery beat` would send each task twice:"
                " leave it out, or write attach(app, beat=False)"
            )
