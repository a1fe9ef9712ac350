"""Keeps a job's secrets out of the lines in which Celery and Django report on the task that the job runs."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from jobrunner.util.secret_values import Secrets

ELLIPSIS: Final = "..."
# The fields of Celery's lines that hold a task's values. Celery shortens those of the first group.
SHORTENED: Final = ("args", "kwargs", "return_value")
FIELDS: Final = (*SHORTENED, "exc", "traceback")

_secrets: Final[ContextVar[Secrets | None]] = ContextVar("log_secrets", default=None)


def watch_loggers(*names: str) -> None:
    """Make `hiding` apply to the lines of these loggers."""
    for name in names:
        logging.getLogger(name).addFilter(_hide)


@contextmanager
def hiding(secrets: Secrets | None) -> Iterator[None]:
    """Remove the secrets from what the watched loggers are given during a with block, before any handler gets it."""
    token = _secrets.set(secrets)
    try:
        yield
    finally:
        _secrets.reset(token)


def _hide(record: logging.LogRecord) -> bool:
    secrets = _secrets.get()
    if secrets is None or secrets.is_empty:
        return True
    if isinstance(record.args, dict):
        fields = record.args
        record.args = fields | {name: _shown(secrets, fields[name], name) for name in FIELDS if fields.get(name)}
        if hasattr(record, "data"):
            record.data = record.args
    elif record.args:
        record.args = tuple(
            secrets.for_log(repr(each)) if isinstance(each, BaseException) and secrets.are_quoted_by(each) else each
            for each in record.args
        )
    if record.exc_info:  # its frames are still running, so their variables cannot be cleared
        record.exc_text = secrets.for_log(logging.Formatter().formatException(record.exc_info))
        record.exc_info = None
    return True


def _shown(secrets: Secrets, value: Any, name: str) -> str:
    text = secrets.for_log(str(value))
    if name in SHORTENED and ELLIPSIS in text:  # the start of a value is recognized at the end of a text
        return ELLIPSIS.join(map(secrets.remove_from, text.split(ELLIPSIS)))
    return text
