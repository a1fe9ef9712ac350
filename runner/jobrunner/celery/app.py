"""`attach`, the `Jobs` that it returns, and `detach`."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager
from datetime import timedelta
from functools import partial
from math import inf
from typing import Any, Final

from jobrunner.api.app import PROJECT_JOBS, Jobs, listed_names
from jobrunner.api.kind import Kind, Schedule
from jobrunner.celery import beat, cancellation, inspection, internals, leftovers, messages
from jobrunner.celery.backend import ATTACHED, Backend
from jobrunner.celery.chords import Chords
from jobrunner.celery.connections import Connections
from jobrunner.celery.control import Control
from jobrunner.celery.db import Database
from jobrunner.celery.namespaces import Application, application_name, checked_namespace
from jobrunner.celery.process import Process
from jobrunner.celery.publishing import Publisher
from jobrunner.celery.routing import OTHER_QUEUES, Routing, serve_queues
from jobrunner.celery.running import Executor
from jobrunner.deploy.api import dsn_of
from jobrunner.errors import UsageError
from jobrunner.execution.outcome import outcome_of
from jobrunner.model.job import Context, Handler, Job, Traits, set_traits
from jobrunner.model.selection import choose
from jobrunner.process.logs import event
from jobrunner.worker.config import RunnerConfig

JOBS_ATTRIBUTE: Final = "_jobrunner_jobs"

CLASH_REMEDY: Final = f"give each application its own attach(app, namespace=...), or {leftovers.SECOND_APPLICATION}"


def attach(
    app: Any,
    *,
    connection: Callable[[], Any] | None = None,
    dsn: Any = None,
    beat: bool | None = None,
    namespace: str | None = None,
) -> Jobs:
    """Store the tasks of a Celery application as jobs, and return the `Jobs` that runs them.

    Call it in every process that sends or runs tasks. It neither reads the configuration nor connects, so it can
    follow `Celery(...)` directly. The result also takes native handlers and middleware.

    Args:
        app: The Celery application.
        connection: Returns the connection or session whose transaction `.delay()` joins, or None to commit at once.
            Not needed in Django.
        dsn: The database for results, and for tasks that join no transaction, as for `Jobs.install`. In Django, the
            default is Django's database. A runner uses its own database.
        beat: Whether runners send the entries of `beat_schedule`. By default they do, unless the application has
            another `beat_scheduler` or django-celery-beat.
        namespace: Keeps its tasks, queues and periodic tasks apart from those of other Celery applications in the
            database. It becomes part of the names of their kinds, so changing it leaves waiting tasks behind.

    Raises:
        TypeError: `app` is not a Celery application, or `connection` is not a function.
        ValueError: The application is attached already, or `namespace` is invalid.
        UsageError: This version of Celery is not supported.

    Example:
        app = Celery("shop")
        jobs = attach(app)
    """
    internals.require_supported(app)
    if JOBS_ATTRIBUTE in vars(app):
        raise ValueError("this Celery application is attached already: call attach once, and import its result")
    jobs = CeleryJobs(app, connection, dsn, beat, checked_namespace(namespace))
    vars(app)[JOBS_ATTRIBUTE] = jobs
    PROJECT_JOBS[id(jobs)] = jobs
    ATTACHED[str(app.main)] = app
    leftovers.watch_for_other_applications()
    return jobs


def detach(app: Any) -> None:
    """Undo `attach`, for tests that use Celery's own worker or a broker such as `memory://`.

    Call it before the tests send a task or start a worker. It does nothing if the application is not attached.

    Args:
        app: The Celery application.

    Raises:
        TypeError: `app` is not a Celery application.

    Example:
        detach(app)  # in conftest.py
    """
    internals.require_supported(app)
    if (jobs := vars(app).pop(JOBS_ATTRIBUTE, None)) is not None:
        jobs._detach()
        ATTACHED.pop(str(app.main), None)
        if not ATTACHED:
            leftovers.stop_watching()


class CeleryKind(Kind[..., Any]):
    """Middleware sees a task's result, but the job keeps none: it would outlive `forget()`, under a guessable ID."""

    def handler(self) -> Handler:
        with_middleware = super().handler()

        def run(job: Job, ctx: Context) -> None:
            with_middleware(job, ctx)

        return self._marked(run)


class CeleryJobs(Jobs):
    """A `Jobs` that gets its Celery kinds when it is first read, because the tasks are defined after `attach`."""

    def __init__(
        self, app: Any, connection: Callable[[], Any] | None, dsn: Any, beat_is_ours: bool | None, namespace: str | None
    ) -> None:
        super().__init__(connection=connection)
        self._app = app
        self._beat = beat_is_ours
        self._connections = Connections(dsn, connection)
        database = Database(self._connections)
        chords = Chords(app, database)
        self._routing = Routing(app, namespace)
        publisher = Publisher(app, database, self._routing, chords, self._loaded_kinds)
        self._executor = Executor(app, database, publisher, chords)
        self._process = Process(app, self._connections, sends_beat=partial(beat.is_ours, app, beat_is_ours))
        self._celery_kinds: set[str] = set()
        self._loaded_tasks: int | None = None
        queue_length = partial(inspection.queue_length, database, namespace)
        self._restore_app = internals.save_state(app)
        internals.replace_broker(app, publisher.publish, Control(app, database, namespace), queue_length)
        internals.mark_routed_calls(app)
        check_backend = partial(leftovers.check_result_backend, app)
        make_backend = partial(Backend, app, database, chords)
        internals.replace_backend(app, make_backend, check_backend, publisher.refuse_endless_wait)
        internals.on_close(app, self._connections.close)
        internals.on_beat_start(app, self._prepare_beat)

    def __getitem__(self, kind: str) -> Handler:
        return self._loaded_kinds()[kind].handler()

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
        grace: float | str | timedelta = inf,
        kinds: Kind[..., Any] | Iterable[Kind[..., Any] | str] = (),
        queues: Iterable[str] = (),
    ) -> AsyncIterator[None]:
        """As `Jobs.running`, but by default with one job at a time, and with all the time that it needs to finish."""
        where = self._connections.dsn() if dsn is None else dsn_of(dsn)
        names = listed_names(kinds)
        queues = listed_names(queues)
        runner = super().running(where, concurrency=concurrency, grace=grace, kinds=names, queues=queues)
        process = self._process
        handlers = self if queues else await asyncio.to_thread(choose, self, names)
        await asyncio.to_thread(process.start_embedded, where, concurrency, handlers, queues)
        try:
            async with runner:
                try:
                    yield
                finally:
                    await asyncio.to_thread(process.stopping, "SIGTERM")
        finally:
            await asyncio.to_thread(process.stopped)
            self._connections.close()

    def _detach(self) -> None:
        self._connections.close()
        self._restore_app()

    def _loaded_kinds(self) -> Mapping[str, Kind[..., Any]]:
        self._load()
        return self._kinds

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
        namespace = self._routing.namespace
        entries = beat.entries(app, namespace) if beat.is_ours(app, self._beat) else []
        for name, task_name, settings in self._routing.kinds(entry.options.get("queue") for entry in entries):
            kind = self._add(name, self._run_task, settings)
            set_traits(kind, Traits(retired_kinds=beat.retired_kinds(entries, namespace)))
            if settings["queue"] == OTHER_QUEUES:
                set_traits(kind, Traits(serve_queues=partial(serve_queues, name, namespace, task_name)))
        for entry in entries:
            send = partial(beat.send, app, self._connections, entry)
            settings = {"queue": beat.QUEUE, "priority": beat.PRIORITY, "description": f"Sends {entry.task}"}
            set_traits(self._add(entry.kind, send, settings, entry.schedule), Traits(joins_any_queue=True))
        notices = self._add(cancellation.kind_of(namespace), self._report_cancellation, cancellation.SETTINGS)
        set_traits(notices, Traits(joins_any_kind=True))
        application = Application(application_name(app, namespace), frozenset(self._celery_kinds))
        for name in application.kinds:
            set_traits(self._kinds[name], Traits(application=application))
        self._loaded_tasks = len(app.tasks)

    def _run_task(self, job: Job, ctx: Context) -> Any:
        is_cleanup = job.payload.get("task") == beat.CLEANUP
        if is_cleanup and beat.is_unwanted_cleanup(self._app, self._beat, messages.load(job.payload)):
            event(logging.WARNING, "celery_cleanup_skipped", job_id=job.id)
            return None
        return self._executor.run(job, ctx)

    def _report_cancellation(self, job: Job, ctx: Context) -> None:
        self._executor.run(job, ctx, cancellation.read(job))

    def _add(self, name: str, call: Handler, settings: Mapping[str, Any], schedule: Schedule = None) -> CeleryKind:
        def celery_task(job: Job, ctx: Context) -> Any:
            return call(job, ctx)

        if name in self._kinds.keys() - self._celery_kinds:
            raise UsageError(f"{name} is both a Celery task and a native handler: give the handler another name")
        traits = Traits(
            owns_process=self._prepare_process,
            lifecycle=self._process,
            place_of_queue=self._process.place_of_queue,
            clash_remedy=CLASH_REMEDY,
        )
        set_traits(celery_task, traits)
        try:
            kind = CeleryKind(name, celery_task, schedule=schedule, **self._kind_options(name, settings))
        except (TypeError, ValueError) as error:
            problem = str(error).removeprefix(f"{name}: ")
            raise UsageError(f"job_settings of {name}: {problem}") from None
        self._kinds[name] = kind
        self._celery_kinds.add(name)
        return kind

    def _prepare_process(self, config: RunnerConfig) -> None:
        self._executor.is_alone = config.concurrency == 1
        self._executor.may_exit = config.supervised and config.concurrency == 1
        self._executor.is_supervised = config.supervised
        self._executor.waits_to_restart = not config.supervised and config.concurrency > 1
        self._process.take_over(config)

    def _prepare_beat(self) -> None:
        if beat.is_ours(self._app, self._beat) and self._app.conf.beat_schedule:
            raise SystemExit(
                "the runners send beat_schedule themselves, so `celery beat` would send each task twice:"
                " leave it out, or write attach(app, beat=False)"
            )
        self._connections.thread.may_join = False  # nobody commits the session of a scheduler
