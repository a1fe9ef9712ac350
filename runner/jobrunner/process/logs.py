"""Log lines: an event name, then fields as key=value or JSON. They never hold a payload."""

import json
import logging
import os
import re
import sys
import threading
import traceback
from collections.abc import Iterator, Mapping, MutableMapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any, Final, Protocol, TextIO
from weakref import WeakSet

from jobrunner.model.job import ClaimedRow
from jobrunner.util.frame_locals import hide_locals
lazy from jobrunner.process.platforms import shows_colour
lazy from jobrunner.util.secret_values import Secrets

logger: Final = logging.getLogger("jobrunner")
HANDLER_LOGGER: Final = "jobrunner.handler"

COLOURS: Final = {logging.DEBUG: 2, logging.WARNING: 33, logging.ERROR: 31}  # grey, yellow, red

# At INFO, these log the URLs of their requests, which can hold signatures and tokens. Each is the topmost logger of its
# library, so that it overrides no level of the application's.
HTTP_CLIENT_LOGGERS: Final = (
    "anthropic",
    "azure",
    "elastic_transport",
    "elasticsearch",
    "googleapiclient",
    "httpx",
    "httpx2",
    "openai",
    "opensearch",
    "slack_sdk",
    "stripe",
    "twilio",
    "urllib3",
    "urllib3_future",
)

# As in mdm._task_name: the prefixes of the kinds that many tasks share, each with the payload's key for the name.
_TASK_KEYS: Final = {"django.": "django_task", "celery:": "task"}
_PREFIX_LENGTH: Final = 7
_TASK_CHARACTERS: Final = 300

_TRACEPARENT: Final = re.compile(r'"traceparent": ?"[0-9a-f]{2}-([0-9a-f]{32})-[0-9a-f]{16}-[0-9a-f]{2}')
_RUNNER_ID: Final = re.compile(r"[^/\s]+/(\d+)/[0-9a-f]{8}-[0-9a-f-]{27}")
_PLAIN: Final = re.compile(r"[\w.:/@+*-]+")
_RECORD_ATTRIBUTES: Final = frozenset({*vars(logging.LogRecord("", 0, "", 0, "", None, None)), "message", "asctime"})
_LINE_KEYS: Final = frozenset({"time", "level", "event", "message", "traceback"})
# These may quote a job's values.
_FREE_TEXTS: Final = ("error", "reason", "traceback", "message", "detail", "hint", "lock_key", "wait")
_guarded: Final[list[tuple[list[logging.Handler], int]]] = []  # the runner's handlers and level, during `guarded`
job_holders: Final[WeakSet[JobHolder]] = WeakSet()  # one for each runner in this process


class JobHolder(Protocol):
    """Knows the jobs that a runner has claimed."""

    def rows(self) -> Sequence[ClaimedRow]:
        """Return their rows. Any thread may call this, whatever locks it holds."""


class AnnotatedRow(ClaimedRow):
    """The row of a job, with fields for its log lines that became known after the claim."""

    trace_id: str | None = None  # only the propagator of its span can read this from its context
    task: str | None = None  # from a payload that was too large to come with the claim
    secrets: Secrets | None = None  # once it has started, if its kind redacts any keys


def annotated(row: ClaimedRow, **fields: object) -> AnnotatedRow:
    """Return a copy of a row with these fields of `AnnotatedRow`, and those that it has already."""
    copy = tuple.__new__(AnnotatedRow, row)
    copy.__dict__ = vars(row) | fields if isinstance(row, AnnotatedRow) else fields
    return copy


def secrets_of(holder: object) -> Secrets | None:
    """Return the values that must not be logged for the job of a row, a `ctx` or its logger."""
    return getattr(holder, "secrets", None)


def without_secrets(holder: object, **fields: Any) -> dict[str, Any]:
    """Return the fields of an event without that job's secrets, and without an `exc_info` that would show them."""
    if secrets := secrets_of(holder):
        for name in _FREE_TEXTS:
            if fields.get(name):
                fields[name] = secrets.for_log(fields[name], has_name=name == "error")
        error = fields.get("exc_info")
        if error is not None and secrets.are_quoted_by(error):
            fields["exc_info"] = None
        elif error is not None and not secrets.is_empty:
            hide_locals(error)
    return fields


def event(level: int, name: str, *, exc_info: Any = None, **fields: Any) -> None:
    """Log an event. Fields that are None are left out. `exc_info` is for the application's log handlers."""
    event_logger().log(level, name, exc_info=exc_info, extra={"fields": fields})


def shared_event(level: int, name: str, **fields: Any) -> None:
    """Log an event that belongs to no job, but may quote any that is running, without the secrets of all of them."""
    event(level, name, **without_running_secrets(**fields))


def without_running_secrets(**fields: Any) -> dict[str, Any]:
    """Return the fields of an event without the secrets of any job that is running in this process."""
    running = {secrets for holder in list(job_holders) for row in holder.rows() if (secrets := secrets_of(row))}
    if not running:
        return fields
    return without_secrets(SimpleNamespace(secrets=Secrets.union(running)), **fields)


def job_event(level: int, name: str, row: ClaimedRow, **fields: Any) -> None:
    """Log an event of a job, with the fields that identify the job, and without its secrets."""
    source = event_logger()
    if source.isEnabledFor(level):
        fields = without_secrets(row, **fields) if fields else fields
        source.log(level, name, exc_info=fields.pop("exc_info", None), extra={"fields": job_fields(row) | fields})


def job_fields(row: ClaimedRow) -> dict[str, Any]:
    """What every line about a job says."""
    return {
        "job_id": row.id,
        "job_kind": row.job_kind,
        **({"task": task_name(row)} if row.job_kind[:_PREFIX_LENGTH] in _TASK_KEYS else {}),
        "tenant_id": row.tenant_id or "-",
        "worker_id": row.claimed_by,
        "attempt": row.attempts,
        "trace_id": (isinstance(row, AnnotatedRow) and row.trace_id) or trace_id(row.context),
    }


def task_name(row: ClaimedRow) -> str | None:
    """Return the task of a job whose kind many tasks share. Nothing else of the payload may be logged."""
    key = _TASK_KEYS.get(row.job_kind[:_PREFIX_LENGTH])
    if key is None or row.payload is None:
        return row.task if isinstance(row, AnnotatedRow) else None
    try:
        name = json.loads(row.payload)[key]
    except LookupError, TypeError, ValueError, RecursionError:
        return None
    return name[:_TASK_CHARACTERS] if isinstance(name, str) else None


def trace_id(context: str | None) -> str | None:
    """Return the trace of a job that has no span here, if its context has a W3C traceparent."""
    found = _TRACEPARENT.search(context) if context else None
    return found[1] if found else None


class JobLogger(logging.LoggerAdapter[logging.Logger]):
    """The logger of a handler: its messages carry the job's fields."""

    secrets: Secrets | None = None  # for the runner's own events; the handler's messages are not searched

    def isEnabledFor(self, level: int) -> bool:
        if _guarded:
            _repair()
        return super().isEnabledFor(level)

    def process(self, msg: Any, kwargs: MutableMapping[str, Any]) -> tuple[Any, MutableMapping[str, Any]]:
        """Merge the caller's `extra` with the job's fields. It cannot replace the keys that programs match on."""
        extra = kwargs.get("extra") or {}
        fields = dict(self.extra or {})
        for key, value in extra.items():
            fields[f"extra_{key}" if key in fields or key in _LINE_KEYS else str(key)] = value
        attributes = {key: value for key, value in extra.items() if key not in _RECORD_ATTRIBUTES}
        return msg, {**kwargs, "extra": attributes | {"fields": fields}}


def job_logger(row: ClaimedRow) -> JobLogger:
    """Make the logger of one job."""
    made = JobLogger(logging.getLogger(HANDLER_LOGGER), job_fields(row))
    made.secrets = secrets_of(row)
    return made


class _Handler(logging.StreamHandler[TextIO]):
    """Writes to what sys.stderr is at the moment: a progress bar puts itself in between."""

    def emit(self, record: logging.LogRecord) -> None:
        self.stream = sys.stderr
        super().emit(record)


class _Forwarder(logging.Handler):
    """Adds a record's fields to its message, and passes the record to the root logger's handlers.

    Later handlers of our own logger get that message too. Root handlers that write to stderr are skipped, because each
    line would appear twice there.
    """

    def handle(self, record: logging.LogRecord) -> bool:
        if logger.propagate:
            return True
        _with_fields_in_message(record)
        root = logging.getLogger()
        for handler in root.handlers:
            is_repeat = _is_on_stderr(handler) or handler in logger.handlers
            if not is_repeat and record.levelno >= max(root.level, handler.level):
                handler.handle(record)
        return True


def _with_fields_in_message(record: logging.LogRecord) -> logging.LogRecord:
    """Rewrite an event for a formatter that knows nothing of fields, and would show only "job_dead"."""
    if record.name == logger.name and hasattr(record, "fields"):
        name, fields = _parts(record)
        if record.exc_info:
            fields.pop("traceback", None)
        record.event = name
        record.msg = f"{name} %s"  # error trackers group by this template
        record.args = (" ".join(_pairs(fields)),)
    return record


@contextmanager
def fields_in_messages() -> Iterator[None]:
    """Make events readable while the runner is a guest in an application that has its own logging."""

    def rewrite(record: logging.LogRecord) -> bool:
        _with_fields_in_message(record)
        return True

    logger.addFilter(rewrite)
    try:
        yield
    finally:
        logger.removeFilter(rewrite)


class TextFormatter(logging.Formatter):
    """Time, level, event, key=value ...; a traceback stands below the line, indented."""

    def format(self, record: logging.LogRecord) -> str:
        name, fields = _parts(record)
        trace = fields.pop("traceback", "")
        words = [*self._head(record, name), *_pairs(self._chosen(fields))]
        return "\n    ".join([" ".join(words), *map(escape_controls, trace.splitlines())])

    def _head(self, record: logging.LogRecord, name: str) -> Sequence[str]:
        return _time(record), record.levelname.lower(), name

    def _chosen(self, fields: Mapping[str, Any]) -> Mapping[str, Any]:
        return fields


class TerminalFormatter(TextFormatter):
    """The same for a person who watches: local time, colour for what is wrong, the pid as the name of a runner."""

    def __init__(self, *, colour: bool) -> None:
        super().__init__()
        self._colours = COLOURS if colour else {}

    def _head(self, record: logging.LogRecord, name: str) -> Sequence[str]:
        head = f"{record.levelname.lower():7} {name}"
        colour = self._colours.get(record.levelno)
        when = datetime.fromtimestamp(record.created).strftime("%H:%M:%S")
        return when, f"\x1b[{colour}m{head}\x1b[0m" if colour else head

    def _chosen(self, fields: Mapping[str, Any]) -> Mapping[str, Any]:
        return {key: _RUNNER_ID.sub(r"\1", str(value)) for key, value in fields.items() if value != "-"}


class JsonFormatter(logging.Formatter):
    """One JSON object a line."""

    def format(self, record: logging.LogRecord) -> str:
        name, fields = _parts(record)
        head = {"time": _time(record), "level": record.levelname.lower(), "event": name}
        try:
            return json.dumps(head | fields, default=str)
        except TypeError, ValueError:  # a value in `extra` is circular, or has keys that are not strings
            flat = {
                key: str(value) if isinstance(value, dict | list | tuple) else value for key, value in fields.items()
            }
            return json.dumps(head | flat, default=str)


def setup(log_format: str, level: int, **constant_fields: Any) -> None:
    """Log to stderr as `text` or `json`, and to the application's handlers. Every line gets `constant_fields`."""

    def add_constants(record: logging.LogRecord) -> bool:
        record.constant_fields = constant_fields
        return True

    handler = _Handler()
    if constant_fields:
        handler.addFilter(add_constants)
    if log_format == "json":
        handler.setFormatter(JsonFormatter())
    elif sys.stderr.isatty():
        handler.setFormatter(TerminalFormatter(colour=shows_colour() and "NO_COLOR" not in os.environ))
    else:
        handler.setFormatter(TextFormatter())
    _attach([handler, _Forwarder()], level)
    # Other loggers use this only while the application has no handler. One on the root would disable basicConfig.
    logging.lastResort = handler
    logging.getLogger("psycopg").setLevel(logging.ERROR)  # it warns of connections that we know to be lost


@contextmanager
def kept() -> Iterator[None]:
    """Keep the runner's log through imports that configure logging, as if they had run before `setup`."""
    own = [each for each in logger.handlers if _is_own(each)]
    level = logger.level
    try:
        yield
    finally:
        if own:
            _attach(own, level)
            root = logging.getLogger()
            if not root.handlers and root.level == logging.WARNING:
                root.setLevel(max(level, logging.INFO))  # the debug lines of libraries can hold payloads
                quiet_http_clients(root.level)


def quiet_http_clients(root_level: int) -> None:
    """Keep request logs off although the runner gives the root logger this level. The application's levels stay."""
    if root_level < logging.WARNING:
        for client in map(logging.getLogger, HTTP_CLIENT_LOGGERS):
            client.setLevel(client.level or logging.WARNING)


@contextmanager
def guarded() -> Iterator[None]:
    """Keep the log that `setup` began during a with block, whenever the application configures logging."""
    _guarded.append(([each for each in logger.handlers if _is_own(each)], logger.level))
    try:
        yield
    finally:
        _guarded.pop()


class _PrivateLogger(logging.Logger):
    """A copy of our logger for one event. No configuration knows it, so none can silence it in the middle of a line."""

    def __init__(self, own: Sequence[logging.Handler], level: int) -> None:
        # A higher level than the runner's own is ignored: it may be the first step of a dictConfig in another thread.
        super().__init__(logger.name, min(level, logger.getEffectiveLevel()))
        self.handlers = _with_own_first(own)
        self.filters = logger.filters
        self.parent = logger.parent if logger.propagate else None

    def isEnabledFor(self, level: int) -> bool:
        """Unlike the inherited method, this does not wait for a configuration to finish, which may take long."""
        return level >= self.level and level > self.manager.disable


def event_logger() -> logging.Logger:
    """Return our logger, or during `guarded` a private copy of it."""
    for own, level in _guarded[-1:]:  # a slice, because another thread may leave `guarded` at any moment
        _repair()
        return _PrivateLogger(own, level)
    return logger


def _repair() -> None:
    """Nothing announces a new configuration, so each line checks for one."""
    for own, level in _guarded[-1:]:
        if (
            logger.disabled
            or logger.handlers[: len(own)] != own
            or any(map(_is_on_stderr, logger.handlers[len(own) :]))
        ):
            _attach(own, level)


def _attach(own: Sequence[logging.Handler], level: int) -> None:
    """Put the runner's handlers before the application's, and undo what dictConfig does to existing loggers."""
    logger.handlers = _with_own_first(own)
    logger.setLevel(level)
    logger.propagate = False
    logger.disabled = False
    of_jobs = logging.getLogger(HANDLER_LOGGER)
    of_jobs.disabled = False
    if of_jobs.propagate:
        of_jobs.handlers = [each for each in of_jobs.handlers if not _is_on_stderr(each)]


def _with_own_first(own: Sequence[logging.Handler]) -> list[logging.Handler]:
    return [*own, *(each for each in logger.handlers if not _is_own(each) and not _is_on_stderr(each))]


def _is_on_stderr(handler: logging.Handler) -> bool:
    """If so, it would repeat each of the runner's own lines."""
    stream = getattr(handler, "stream", None)
    return stream is not None and stream in (sys.stderr, sys.__stderr__)


def _is_own(handler: logging.Handler) -> bool:
    return isinstance(handler, _Handler | _Forwarder)


def log_death(args: threading.ExceptHookArgs) -> None:
    """Log what ended a thread, with its traceback: in the place of threading.excepthook, which writes to stderr."""
    if args.exc_type is SystemExit:
        return
    name = args.thread.name if args.thread is not None else None
    lines = traceback.format_exception(args.exc_type, args.exc_value, args.exc_traceback)
    shared_event(logging.ERROR, "thread_died", thread=name, traceback="".join(lines).rstrip())


def _parts(record: logging.LogRecord) -> tuple[str, dict[str, Any]]:
    """Part a record into its event name and its fields; free text becomes a field."""
    fields: Mapping[str, Any] = getattr(record, "fields", {})
    said = record.name != logger.name  # not by `event`
    name = ("job_said" if fields else "said") if said else getattr(record, "event", None) or record.getMessage()
    extra = {"message": record.getMessage()} if said else {}
    if said and record.exc_info:  # an event has its own field, cut down to the frames of the handler
        extra["traceback"] = logging.Formatter().formatException(record.exc_info)
    elif said and record.exc_text:
        extra["traceback"] = record.exc_text
    fields = {**fields, **getattr(record, "constant_fields", {})}
    return name, extra | {key: value for key, value in fields.items() if value is not None}


def _time(record: logging.LogRecord) -> str:
    return datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")


def _pairs(fields: Mapping[str, Any]) -> list[str]:
    return [f"{_word(key)}={_word(value)}" for key, value in fields.items()]


def _word(value: Any) -> str:
    """Write a value so that a line stays one line and can be taken apart again."""
    if isinstance(value, float):
        return f"{value:.6g}"
    text = str(value)
    if _PLAIN.fullmatch(text):
        return text
    return escape_controls(json.dumps(text, ensure_ascii=False))


def escape_controls(text: str) -> str:
    """Escape what a terminal obeys: control characters, and marks that turn the direction of a line."""
    return text if text.isprintable() else "".join(c if c.isprintable() else json.dumps(c)[1:-1] for c in text)
