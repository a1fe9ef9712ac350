"""Adds a task's name and ID to the lines that it logs, as Celery's task logger does."""

import logging
import sys

from celery import signals

from jobrunner.celery.current import current_run


def name_task_lines() -> None:
    """Call it after the application has configured logging. Handlers that it has chosen for tasks stay in charge."""
    console = logging.lastResort  # the runner's handler
    if console is None:
        return
    console.addFilter(_add_task)
    of_tasks = logging.getLogger("celery.task")
    has_handlers = any(not isinstance(each, logging.NullHandler) for each in of_tasks.handlers)
    if not has_handlers and not signals.setup_logging.receivers:
        of_tasks.handlers = [console, _Forwarder()]
        of_tasks.propagate = False


def _add_task(record: logging.LogRecord) -> bool:
    run = current_run()
    if run and not hasattr(record, "fields"):
        record.fields = {"task": run.message.task, "task_id": run.message.id, "job_id": run.job.id}
    return True


class _Forwarder(logging.Handler):
    """Propagates a record, except to handlers on stderr, where it would appear a second time."""

    def handle(self, record: logging.LogRecord) -> bool:
        parent = logging.getLogger("celery")
        for handler in (*parent.handlers, *(logging.getLogger().handlers if parent.propagate else ())):
            is_on_stderr = getattr(handler, "stream", None) in (sys.stderr, sys.__stderr__)
            if not is_on_stderr and record.levelno >= handler.level:
                handler.handle(record)
        return True
