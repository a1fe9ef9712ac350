"""What a Celery worker does when it starts and ends.

Celery's main process sends its signals once, and its children inherit what the receivers have set up. Our children
are not forked, so every process sends the signals that initialize. The rest come from the process that the user
started: the supervisor, or a runner without one.
"""

import atexit
import logging
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from celery import signals

from jobrunner.celery import beat, cancellation, internals, interrupts, support
from jobrunner.celery.connections import Connections
from jobrunner.celery.routing import OTHER_QUEUES, place_of_queue
from jobrunner.celery.task_logs import name_task_lines
from jobrunner.db.connect import Target
from jobrunner.db.dsn_function import Dsn
from jobrunner.model.job import Handler, QueuePlace, traits_of
from jobrunner.model.selection import queue_of
from jobrunner.process.logs import event, fields_in_messages, logger, quiet_http_clients
from jobrunner.worker.config import RunnerConfig

OWN_QUEUES: Final = frozenset({beat.QUEUE, cancellation.QUEUE})


class Process:
    """This process as a Celery worker. It is the `Lifecycle` of the application's handlers."""

    def __init__(self, app: Any, connections: Connections, *, sends_beat: Callable[[], bool]) -> None:
        self._app = app
        self._connections = connections
        self._sends_beat = sends_beat
        self._worker: internals.Worker
        self._steps: list[Any] = []
        self._celerys_queues: list[str] = []  # those that `celery worker` would serve, in its order
        self._runs_tasks = False
        self._is_stopping = False

    def take_over(self, config: RunnerConfig) -> None:
        """Prepare a process of the `jobrunner` command for tasks. Call it in the main thread. Raises UsageError."""
        self.lead(config.target, config.concurrency, config.queues)
        name_task_lines()
        internals.set_process_index(config.process_index)
        internals.forbid_waiting_in_tasks()
        interrupts.handle_signal()
        self._warn_of_ignored()
        self._compare_queues(config.handlers, config.queues)
        can_kill = config.supervised and config.concurrency == 1
        if not can_kill and any(task.time_limit for task in self._app.tasks.values()):
            remedy = "to kill a task that does not stop at its time_limit, use --processes without --concurrency"
            event(logging.WARNING, "celery_time_limit_cannot_kill", remedy=remedy)
        self._start_child()
        atexit.register(self._end_child)

    def start_embedded(
        self, dsn: Dsn, concurrency: int, handlers: Mapping[str, Handler], queues: Sequence[str]
    ) -> None:
        """Be worker and child at once, in a process that belongs to the application. Raises UsageError."""
        self._initialize(dsn, concurrency, queues)
        with fields_in_messages():
            self._warn_of_ignored()
            self._compare_queues(handlers, queues)
        self._start_child()
        self.ready()

    def place_of_queue(self, queue: str) -> QueuePlace:
        """Our own queues keep their priorities, even if all queues have RabbitMQ's."""
        return QueuePlace(queue) if queue in OWN_QUEUES else place_of_queue(self._app, queue, self._celerys_queues)

    # -- the lifecycle

    @property
    def is_observed(self) -> bool:
        observed = (signals.worker_ready, signals.worker_shutting_down, signals.worker_shutdown)
        return any(map(internals.receivers, observed))

    def lead(self, database: Target | Dsn, concurrency: int, queues: Sequence[str]) -> None:
        self._app.set_current()
        self._app.set_default()
        _set_up_logging(self._app)
        self._initialize(database, concurrency, queues)

    def ready(self) -> None:
        self._send(signals.worker_ready, sender=self._worker)

    def stopping(self, signal_name: str) -> None:
        if not self._is_stopping:
            self._is_stopping = True
            exitcode = int(signal_name == "SIGINT")
            about = {"sig": signal_name, "how": "Warm", "exitcode": exitcode}
            self._send(signals.worker_shutting_down, sender=self._worker.hostname, **about)

    def stopped(self) -> None:
        self.stopping("SIGTERM")  # a drain ends without a signal
        self._end_child()
        self._send(signals.worker_shutdown, sender=self._worker)

    def _initialize(self, database: Target | Dsn, concurrency: int, queues: Sequence[str]) -> None:
        app = self._app
        support.refuse_unsupported(app, sends_beat=self._sends_beat())
        self._connections.use(database)
        self._is_stopping = False
        worker = self._worker = internals.Worker(app, concurrency)
        app.loader.init_worker()
        about = {"sender": worker.hostname, "instance": worker, "conf": app.conf}
        options = {"hostname": worker.hostname, "concurrency": concurrency, "queues": list(queues) or None}
        with internals.selecting_queues(app, queues) as self._celerys_queues:
            self._send(signals.celeryd_init, **about, options=options)
            self._send(signals.worker_init, sender=worker)
            self._steps = internals.start_steps(worker)
            self._send(signals.celeryd_after_setup, **about)

    def _start_child(self) -> None:
        self._runs_tasks = True
        self._app.loader.init_worker_process()
        self._send(signals.worker_process_init, sender=None)

    def _end_child(self) -> None:
        if self._runs_tasks:
            self._runs_tasks = False
            self._send(signals.worker_process_shutdown, sender=None, pid=os.getpid(), exitcode=0)

    def _send(self, signal: Any, **arguments: Any) -> None:
        with self._connections.joining_nothing():  # nobody commits the session of a receiver
            signal.send(**arguments)

    def _warn_of_ignored(self) -> None:
        self._app.backend  # noqa: B018 - warns if that is the old broker
        for name, remedy in support.ignored(self._app, sends_beat=self._sends_beat()):
            event(logging.WARNING, "celery_setting_ignored", setting=name, remedy=remedy)
        if self._app.conf.task_always_eager:
            remedy = "task_always_eager runs each task in its sender, so runners get none: switch it off"
            event(logging.WARNING, "celery_tasks_are_eager", remedy=remedy)
        if scheduler := beat.separate_scheduler(self._app, is_ours=self._sends_beat()):
            remedy = "keep `celery beat` running: runners do not send its periodic tasks"
            event(logging.WARNING, "celery_beat_needed", scheduler=scheduler, remedy=remedy)

    def _compare_queues(self, handlers: Mapping[str, Handler], given: Sequence[str]) -> None:
        """Name the queues in which this runner differs from `celery worker` with the same option."""
        of_tasks = {queue_of(each) for each in handlers.values() if traits_of(each).lifecycle is self}
        served = set(given) or of_tasks - OWN_QUEUES
        expected = set(self._celerys_queues)
        if extra := served - expected:
            native = {queue_of(each) for each in handlers.values()} - of_tasks
            # Most applications never send a task to a queue that they have not declared.
            level = logging.INFO if extra == {OTHER_QUEUES} else logging.WARNING
            remedy = f"`celery worker` would leave these alone; to do the same, use --queues {_join(expected | native)}"
            event(level, "celery_extra_queues", queues=_join(extra), remedy=remedy)
        if given and (missing := expected - served):
            remedy = "the application selects these for its worker: add them to --queues"
            event(logging.WARNING, "celery_queues_not_served", queues=_join(missing), remedy=remedy)


def _join(queues: Iterable[str]) -> str:
    return ",".join(sorted(queues))


def _set_up_logging(app: Any) -> None:
    """Use Celery's logging if the application hooks into it, and otherwise let tasks log through the runner's."""
    level = logger.getEffectiveLevel()
    if any(
        each.receivers for each in (signals.setup_logging, signals.after_setup_logger, signals.after_setup_task_logger)
    ):
        if not signals.setup_logging.receivers:  # Celery will give the root logger this level
            quiet_http_clients(level)
        app.log.setup_logging_subsystem(level)
        return
    of_tasks = logging.getLogger("celery.task")
    of_tasks.setLevel(of_tasks.level or level)
    if logging.lastResort and not logging.getLogger().handlers:  # Celery's NullHandlers would keep it from being used
        logging.getLogger("celery").addHandler(logging.lastResort)
        # Only the lines about a task's outcome have `data`, and the runner logs that itself.
        logging.getLogger("celery.app.trace").addFilter(lambda record: not hasattr(record, "data"))
