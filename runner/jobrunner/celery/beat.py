"""Turns the entries of `beat_schedule` into schedules of the queue."""

import sys
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import groupby
from typing import Any, Final

from celery import schedules
from celery.beat import BeatLazyFunc

from jobrunner.celery.connections import Connections
from jobrunner.celery.messages import Message
from jobrunner.celery.namespaces import qualified
from jobrunner.celery.publishing import SENT_AT
from jobrunner.celery.routing import kind_name
from jobrunner.errors import UsageError
from jobrunner.model.job import Context, Job
from jobrunner.model.settings import schedule

DEFAULT_SCHEDULER: Final = "celery.beat:PersistentScheduler"
CLEANUP: Final = "celery.backend_cleanup"
BEAT_HEADER: Final = "celery_beat_task"
# The jobs that send periodic tasks stand in for `celery beat`, so they share no queue or backlog with any task.
QUEUE: Final = "celery.beat"
PRIORITY: Final = -1000  # RabbitMQ's highest priority is -155 here


@dataclass(frozen=True, slots=True)
class Entry:
    """A periodic task. The job of its kind only sends it."""

    kind: str
    schedule: Mapping[str, Any]
    task: str
    args: Any
    kwargs: Mapping[str, Any]
    options: Mapping[str, Any]


def is_ours(app: Any, chosen: bool | None) -> bool:
    """Return whether runners send `beat_schedule`. Another scheduler would send its entries too."""
    return _scheduler(app) == DEFAULT_SCHEDULER if chosen is None else chosen


def separate_scheduler(app: Any, *, is_ours: bool) -> str | None:
    """Return the scheduler for which `celery beat` must keep running. It may have entries that no setting shows."""
    scheduler = _scheduler(app)
    return None if is_ours and scheduler == DEFAULT_SCHEDULER else scheduler


def _scheduler(app: Any) -> str:
    """That of django-celery-beat is often named only on the command line."""
    django_apps = sys.modules.get("django.apps")
    if django_apps and django_apps.apps.ready and django_apps.apps.is_installed("django_celery_beat"):
        return "django_celery_beat"
    return str(app.conf.beat_scheduler)


def entries(app: Any, namespace: str | None) -> list[Entry]:
    """Return the application's periodic tasks, without those that `check` refuses."""
    found = []
    for name, entry in _given(app).items():
        with suppress(UsageError):
            when = _schedule_of(app, name, entry["schedule"])
            arguments = (entry.get("args") or (), entry.get("kwargs") or {}, entry.get("options") or {})
            found.append(Entry(_kind_of(namespace, name), when, entry["task"], *arguments))
    return found


def _kind_of(namespace: str | None, name: str) -> str:
    return kind_name(f"beat:{qualified(namespace, name)}")


def check(app: Any) -> None:
    """Raise UsageError for a schedule that the queue cannot follow."""
    for name, entry in _given(app).items():
        _schedule_of(app, name, entry["schedule"])


def _given(app: Any) -> dict[str, Any]:
    """Add the cleanup as `celery beat` does. An application without periodic tasks has probably never run that."""
    given = dict(app.conf.beat_schedule or {})
    if given and app.conf.result_expires and not app.backend.supports_autoexpire:
        given.setdefault(CLEANUP, {"task": CLEANUP, "schedule": schedules.crontab("0", "4")})
    return given


def retired_kinds(declared: Collection[Entry], namespace: str | None) -> tuple[str, ...]:
    """Return the cleanup's kind if it is not declared. Nobody wrote its entry, so nobody would drop its schedule."""
    cleanup = _kind_of(namespace, CLEANUP)
    return () if any(entry.kind == cleanup for entry in declared) else (cleanup,)


def is_unwanted_cleanup(app: Any, chosen: bool | None, message: Message) -> bool:
    """Return whether a runner has sent this cleanup for a schedule that the application no longer declares.

    One that the application sends has no beat header, and one from `celery beat` has `expires`.
    """
    if message.task != CLEANUP or not message.headers.get(BEAT_HEADER) or message.headers.get("expires"):
        return False
    return is_ours(app, chosen) and all(entry["task"] != CLEANUP for entry in _given(app).values())


def send(app: Any, connections: Connections, entry: Entry, job: Job, ctx: Context) -> None:
    """Send an entry's task in the transaction that completes this job, and so exactly once."""
    args = [_evaluated(each) for each in entry.args]
    kwargs = {name: _evaluated(each) for name, each in entry.kwargs.items()}
    options = {**entry.options, "headers": {**entry.options.get("headers", {}), BEAT_HEADER: True}}
    scheduled_at = _scheduled_time(job)  # this job may have waited for a free process, or been retried
    options[SENT_AT] = scheduled_at.isoformat()
    if isinstance(options.get("expires"), int | float):
        options["expires"] = scheduled_at + timedelta(seconds=options["expires"])
    if job.tenant_id:  # a login that is bound to a tenant can enqueue this kind too
        options["job_options"] = {**options.get("job_options", {}), "tenant_id": job.tenant_id}
    with connections.pinned(ctx.connection()):
        app.signature(entry.task).apply_async(args, kwargs, **options)


def _scheduled_time(job: Job) -> datetime:
    """A retry moves `available_at`, but the key of a scheduled job ends in its time."""
    if job.attempts == 1 and job.last_error is not None and not job.last_error.startswith("released: "):
        return job.available_at  # a replay asks for the task to run now
    name, _, time = (job.idempotency_key or "").rpartition("@")
    if name and time.endswith("Z"):
        with suppress(ValueError):
            return min(datetime.fromisoformat(time), job.available_at)
    return job.available_at if job.last_error is None else min(job.created_at, job.available_at)  # a manual run


def _evaluated(value: Any) -> Any:
    return value() if isinstance(value, BeatLazyFunc) else value


def _schedule_of(app: Any, name: str, when: Any) -> dict[str, Any]:
    if type(when) is schedules.crontab and when.nowfun is None:
        return schedule(_cron(when), timezone=_timezone(app))
    every = when.run_every if type(when) is schedules.schedule else when
    seconds = every.total_seconds() if isinstance(every, timedelta) else every
    if isinstance(seconds, int | float) and seconds >= 1 and seconds % 1 == 0:
        return schedule(seconds)
    raise UsageError(
        f"beat_schedule[{name!r}] has the schedule {when!r}, but runners follow only a plain crontab or whole seconds:"
        " change it, or write attach(app, beat=False) and keep `celery beat`"
    )


def _cron(when: Any) -> str:
    """Write a crontab from its parsed fields. In Celery both day fields must match, which `+` asks for here."""
    dates = _field(when.day_of_month, 31)
    weekdays = _field(when.day_of_week, 7)
    both = "+" if "*" not in (dates, weekdays) else ""
    return (
        f"{_field(when.minute, 60)} {_field(when.hour, 24)} {dates} {_field(when.month_of_year, 12)} {both}{weekdays}"
    )


def _field(numbers: Collection[int], possible: int) -> str:
    if len(numbers) == possible:
        return "*"
    runs = [[number for _, number in run] for _, run in groupby(enumerate(sorted(numbers)), lambda at: at[1] - at[0])]
    return ",".join(str(run[0]) if len(run) == 1 else f"{run[0]}-{run[-1]}" for run in runs)


def _timezone(app: Any) -> str:
    if not app.conf.timezone and not app.conf.enable_utc:
        raise UsageError("a crontab needs a time zone that all runners share: set Celery's timezone or enable_utc")
    return str(app.timezone)
