"""What a Celery worker does when it starts and ends, and the settings that a runner cannot honour."""

from __future__ import annotations

import atexit
import logging
import os
from typing import Any, Final

from celery import signals

from jobrunner.celery import internals, interrupts
from jobrunner.errors import UsageError
from jobrunner.logs import event, logger
from jobrunner.worker.config import RunnerConfig

# These tune Celery's own worker. A task behaves the same without them, so they only get a warning.
IGNORED_SETTINGS: Final = {
    "worker_concurrency": "use --processes",
    "worker_max_tasks_per_child": "use --max-jobs",
    "worker_max_memory_per_child": "use --max-jobs",
    "worker_send_task_events": "use the dashboard",
    "task_send_sent_event": "use the dashboard",
}


def refuse_unsupported(app: Any) -> None:
    """Raise UsageError for anything in the application whose loss would change what its tasks do."""
    if app.conf.task_protocol != 2:
        raise UsageError("task_protocol 1 is not supported: remove that setting")
    for step in (*app.steps["worker"], *app.steps["consumer"]):
        name = getattr(step, "__name__", step)
        raise UsageError(f"the bootstep {name} needs Celery's worker: move its work to a signal such as worker_ready")
    for name in internals.broadcast_queues(app):
        raise UsageError(f"the Broadcast queue {name} is not supported, because a job runs once: use a plain Queue")
    for name, task in app.tasks.items():
        if not internals.has_default_strategy(task):
            raise UsageError(f"task {name} has its own Strategy, which needs Celery's worker: use @jobs.bulk instead")


def take_over(app: Any, config: RunnerConfig, *, sends_beat: bool) -> None:
    """Make the process of the `jobrunner` command a Celery worker. Call it in the main thread."""
    app.set_current()
    app.set_default()
    internals.forbid_waiting_in_tasks()
    interrupts.handle_signal()
    _set_up_logging(app)
    _warn_of_ignored(app, config, sends_beat=sends_beat)
    announce_start(app, config.concurrency)
    atexit.register(announce_end, app)


def announce_start(app: Any, concurrency: int) -> None:
    """Send the signals of a starting worker, and those of its child process: a runner is both."""
    worker = internals.Worker(app, concurrency)
    app.loader.init_worker()
    signals.celeryd_init.send(sender=worker.hostname, instance=worker, conf=app.conf, options={})
    signals.worker_init.send(sender=worker)
    signals.celeryd_after_setup.send(sender=worker.hostname, instance=worker, conf=app.conf)
    app.loader.init_worker_process()
    signals.worker_process_init.send(sender=None)
    signals.worker_ready.send(sender=worker)


def announce_end(app: Any) -> None:
    """Send the signals of a worker that has stopped."""
    worker = internals.Worker(app)
    signals.worker_shutting_down.send(sender=worker.hostname, sig="SIGTERM", how="Warm", exitcode=0)
    signals.worker_process_shutdown.send(sender=None, pid=os.getpid(), exitcode=0)
    signals.worker_shutdown.send(sender=worker)


def _set_up_logging(app: Any) -> None:
    """Use Celery's logging if the application hooks into it, and otherwise let tasks log through the runner's."""
    level = logger.getEffectiveLevel()
    if any(
        each.receivers for each in (signals.setup_logging, signals.after_setup_logger, signals.after_setup_task_logger)
    ):
        app.log.setup_logging_subsystem(level)
        return
    of_tasks = logging.getLogger("celery.task")
    of_tasks.setLevel(of_tasks.level or level)
    if logging.lastResort and not logging.getLogger().handlers:  # Celery's NullHandlers would keep it from being used
        logging.getLogger("celery").addHandler(logging.lastResort)
        # Only the lines about a task's outcome have `data`, and the runner logs that itself.
        logging.getLogger("celery.app.trace").addFilter(lambda record: not hasattr(record, "data"))


def _warn_of_ignored(app: Any, config: RunnerConfig, *, sends_beat: bool) -> None:
    ignored = {name: remedy for name, remedy in IGNORED_SETTINGS.items() if app.conf.get(name)}
    if app.conf.worker_pool != "prefork":
        ignored["worker_pool"] = "use --concurrency for threads"
    if signals.heartbeat_sent.receivers:
        ignored["heartbeat_sent"] = "use /healthz of --metrics-port"
    if app.conf.beat_schedule and not sends_beat:
        ignored["beat_schedule"] = "keep `celery beat` running, or write attach(app, beat=True)"
    for name, remedy in ignored.items():
        event(logging.WARNING, "celery_setting_ignored", setting=name, remedy=remedy)
    if not (config.supervised and config.concurrency == 1) and any(task.time_limit for task in app.tasks.values()):
        remedy = "to kill a task that does not stop at its time_limit, use --processes without --concurrency"
        event(logging.WARNING, "celery_time_limit_cannot_kill", remedy=remedy)
