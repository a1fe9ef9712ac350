"""Warns of the parts of an application that still use its old broker."""

import logging
import threading
from collections import deque
from functools import cache
from typing import Any, Final
from urllib.parse import urlsplit

from celery import signals

from jobrunner.celery.internals import DETACH_REMEDY
from jobrunner.process.logs import event, fields_in_messages

SECOND_APPLICATION: Final = (
    "keep one Celery object: import the attached one wherever another is created, and name it in `celery -A`"
)
NESTED_SENDS: Final = 100  # receivers of a task's signals may send more tasks before ours hears of the first

_thread: Final = threading.local()


def watch_for_other_applications() -> None:
    """Warn if this process sends a task to a broker."""
    signals.after_task_publish.connect(_check_sent)


def stop_watching() -> None:
    signals.after_task_publish.disconnect(_check_sent)


def explain_memory_broker(app: Any, error: Exception) -> None:
    """Add the remedy to the error of a send, if the application's tests may expect to need no database."""
    if str(app.conf.broker_write_url).startswith("memory:"):
        error.add_note(f"An attached application uses PostgreSQL even with memory://. {DETACH_REMEDY}")


def note_sent(task_id: str) -> None:
    """Note a task that an attached application has taken."""
    _sent().append(task_id)


def check_result_backend(app: Any, url: str) -> None:
    """Warn if results are kept on the server of the broker, which is about to be switched off."""
    brokers = app.conf.broker_write_url or ()
    if _server(url) and _server(url) in map(_server, brokers.split(";") if isinstance(brokers, str) else brokers):
        _warn_of_results()


def _check_sent(sender: str, headers: Any = None, **_: Any) -> None:
    if (headers or {}).get("id") not in _sent():
        _warn_of_task(sender)


def _sent() -> deque[str]:
    sent: deque[str] = vars(_thread).setdefault("sent", deque(maxlen=NESTED_SENDS))
    return sent


def _server(url: str) -> str | None:
    """Return the host and port, or the socket, of a URL."""
    parts = urlsplit(url.partition(";")[0])
    if "socket" in parts.scheme:
        return parts.path
    address = parts.netloc.rpartition("@")[2].replace("127.0.0.1", "localhost").removesuffix(":6379")
    return address or ("localhost" if parts.scheme.startswith("redis") else None)


@cache
def _warn_of_results() -> None:
    """Warn once."""
    remedy = "remove result_backend and CELERY_RESULT_BACKEND; to keep that server for results, remove broker_url"
    with fields_in_messages():
        event(logging.WARNING, "celery_results_on_old_broker", remedy=remedy)


@cache
def _warn_of_task(task_name: str) -> None:
    """Warn once for each task."""
    with fields_in_messages():
        event(logging.WARNING, "celery_task_sent_to_broker", task=task_name, remedy=SECOND_APPLICATION)
