"""`Schedules`: the schedules that an application creates at run time, such as those of its customers."""

# An argument that matches the overload for asynchronous drivers also matches the next one. The first match wins.
# mypy: disable-error-code="overload-overlap"

import builtins
import json
import logging
import re
from collections.abc import Collection, Coroutine, Mapping
from datetime import datetime, timedelta
from operator import itemgetter
from typing import Any, Final, Literal, TypedDict, Unpack, overload
from uuid import UUID

from jobrunner.api.granted import UNFIT_IN_NAME, query_granted
from jobrunner.api.kind import Asynchronous, BatchCallback, Kind, observed
from jobrunner.api.status import ScheduleStatus
from jobrunner.client.default import DefaultConnection
from jobrunner.client.frameworks import trace_keys
from jobrunner.client.queries import CHANGE_SCHEDULE, GET_SCHEDULES, PREVIEW_SCHEDULE, RUN_APP_SCHEDULE, SET_SCHEDULE
from jobrunner.errors import ScheduleError
from jobrunner.model.settings import COLUMNS, checked_tenant_id, expression_of, interval_text
from jobrunner.payload.decoding import load
from jobrunner.payload.encoding import dump

__all__ = ["Schedules"]

JOB_KEYS: Final = frozenset({"job_kind", "payload", "tenant_id", "lock_key", "priority", "max_attempts", "context"})
MAX_PREVIEW: Final = 100
UNFIT_IN_TIMING: Final = re.compile(r"[^ -~\t\r\n]")

When = float | str | timedelta
Tenant = UUID | str | None


class _Timing(TypedDict, total=False):
    timezone: str
    min_interval: When
    strict: bool


class _PreviewOptions(_Timing, total=False):
    count: int


class _SetOptions(_Timing, total=False):
    overlap: bool
    missed: Literal["once", "all", "skip"]


class Schedules:
    """The schedules that the application has created at run time, as `jobs.schedules` returns them.

    Each method first takes the connection or session, as `Kind.enqueue` does, and works in its transaction. Await the
    call if the connection is asynchronous. Leave the connection out to use the default one. The schedule's name comes
    next; each tenant has its own names. The methods neither see nor change the schedules of `@jobs.every` and of
    operators. They raise `PermissionError` if the login lacks the grant from the guide on tenants.

    Example:
        jobs.schedules.set(session, "weekly", "0 9 * * mon", report.options(tenant_id=tenant).new(account_id=7))
    """

    def __init__(self, connection: DefaultConnection, kinds: Collection[Kind[..., Any]] = ()) -> None:
        self._connection = connection
        self._kinds = kinds

    @overload
    def set(
        self, transaction: Asynchronous, name: str, cron: When, job: dict[str, Any], /, **options: Unpack[_SetOptions]
    ) -> Coroutine[Any, Any, ScheduleStatus]: ...
    @overload
    def set(
        self, transaction: object, name: str, cron: When, job: dict[str, Any], /, **options: Unpack[_SetOptions]
    ) -> ScheduleStatus: ...
    @overload
    def set(self, name: str, cron: When, job: dict[str, Any], /, **options: Unpack[_SetOptions]) -> ScheduleStatus: ...
    def set(
        self,
        *args: Any,
        timezone: str = "UTC",
        min_interval: float | str | timedelta = "1m",
        strict: bool = True,
        overlap: bool = True,
        missed: str = "once",
    ) -> Any:
        """Create or replace a schedule when you commit, and return its `ScheduleStatus`. A paused one stays paused.

        The logger `jobrunner` warns of a timing that is valid but rarely meant, such as "1d" with a time zone.

        Args:
            *args: The connection or session. The name, of up to 200 bytes. A cron expression, a shorthand such as
                "@daily", or an interval. Then the job to enqueue, from `Kind.new`, which can have the options
                `tenant_id`, `lock_key`, `priority`, `max_attempts` and `context`. If its kind and arguments are as
                `get` returned them, the redacted ones keep their stored values.
            timezone: The time zone of the cron expression.
            min_interval: Refuse an expression that has any two runs closer together than this.
            strict: Refuse a new expression with a step that is larger than its field, as `*/90` would run hourly.
            overlap: If false, skip a run while another one is unfinished. The job must then have no lock key.
            missed: What to do about runs missed while no runner served the kind: "once", "all" or "skip".

        Raises:
            ScheduleError: The name, expression or zone cannot be used, or a new or changed job has "[redacted]" in
                place of a secret. The transaction is still usable.
            TypeError: The job is not from `Kind.new`, or has an option that a schedule cannot use.
            ValueError: The tenant's ID is not a UUID, or another argument is invalid.

        Example:
            job = report.options(tenant_id=tenant).new(account_id=7)
            jobs.schedules.set(session, "weekly", "0 9 * * mon", job, timezone="Europe/Berlin")
        """
        transaction, (name, cron, job) = self._split(args, 'set(session, "weekly", "0 9 * * mon", report.new())', 3)
        job = _checked_job(job)
        if not overlap and "lock_key" in job:
            raise ValueError("overlap=False gives the jobs a lock key of its own: leave out either that or lock_key")
        if missed not in ("once", "all", "skip"):
            raise ValueError(f'missed must be "once", "all" or "skip", got {missed!r}')
        arguments = {
            "name": _checked_text("name", name, UNFIT_IN_NAME),
            "job": job,
            **_timing(cron, timezone, min_interval, strict=bool(strict), overlap=bool(overlap), missed=missed),
        }
        return query_granted(transaction, SET_SCHEDULE, dump(arguments), _read_schedule, writes="schedule set")

    @overload
    def get(
        self, transaction: Asynchronous, name: str, /, *, tenant_id: Tenant = None
    ) -> Coroutine[Any, Any, ScheduleStatus | None]: ...
    @overload
    def get(self, transaction: object, name: str, /, *, tenant_id: Tenant = None) -> ScheduleStatus | None: ...
    @overload
    def get(self, name: str, /, *, tenant_id: Tenant = None) -> ScheduleStatus | None: ...
    def get(self, *args: Any, tenant_id: UUID | str | None = None) -> Any:
        """Return a schedule's `ScheduleStatus`, with its next run, or None if the tenant has none of that name.

        Example:
            jobs.schedules.get(session, "weekly", tenant_id=tenant).next_at
        """
        transaction, (name,) = self._split(args, 'get(session, "weekly")', 1)
        wanted = dump(_key(name, tenant_id))
        return query_granted(transaction, GET_SCHEDULES, wanted, lambda rows: next(iter(_read_list(rows)), None))

    @overload
    def list(
        self, transaction: Asynchronous, /, *, tenant_id: Tenant = None
    ) -> Coroutine[Any, Any, builtins.list[ScheduleStatus]]: ...
    @overload
    def list(self, transaction: object = None, /, *, tenant_id: Tenant = None) -> builtins.list[ScheduleStatus]: ...
    def list(self, transaction: Any = None, /, *, tenant_id: UUID | str | None = None) -> Any:
        """Return a tenant's schedules, ordered by name. Without `tenant_id`, return those that have no tenant.

        Example:
            names = [each.name for each in jobs.schedules.list(session, tenant_id=tenant)]
        """
        transaction = self._connection.get() if transaction is None else transaction
        return query_granted(transaction, GET_SCHEDULES, dump({"tenant_id": checked_tenant_id(tenant_id)}), _read_list)

    @overload
    def run(
        self, transaction: Asynchronous, name: str, /, *, tenant_id: Tenant = None
    ) -> Coroutine[Any, Any, int | None]: ...
    @overload
    def run(self, transaction: object, name: str, /, *, tenant_id: Tenant = None) -> int | None: ...
    @overload
    def run(self, name: str, /, *, tenant_id: Tenant = None) -> int | None: ...
    def run(self, *args: Any, tenant_id: UUID | str | None = None) -> Any:
        """Start an extra run when you commit, and return its job's ID, or None if there is no such schedule.

        The next scheduled time stays, and a paused schedule runs too. If the schedule has `overlap=False` and any
        of its runs has not finished, nothing is enqueued, and you get the ID of that run's job.

        Raises:
            PermissionError: The login lacks `execute` on `mdm.run_app_schedule`.

        Example:
            job_id = jobs.schedules.run(session, "weekly", tenant_id=tenant)
        """
        transaction, (name,) = self._split(args, 'run(session, "weekly")', 1)
        wanted = dump(_key(name, tenant_id))

        def send() -> Any:
            return query_granted(
                transaction, RUN_APP_SCHEDULE, wanted, itemgetter(0), writes="job enqueued", needs="run_app_schedule"
            )

        return observed(transaction, send, self._kinds)

    @overload
    def pause(
        self, transaction: Asynchronous, name: str, /, *, tenant_id: Tenant = None
    ) -> Coroutine[Any, Any, bool]: ...
    @overload
    def pause(self, transaction: object, name: str, /, *, tenant_id: Tenant = None) -> bool: ...
    @overload
    def pause(self, name: str, /, *, tenant_id: Tenant = None) -> bool: ...
    def pause(self, *args: Any, tenant_id: UUID | str | None = None) -> Any:
        """Stop a schedule from enqueuing jobs. Existing jobs still run. Return False if there is no such schedule.

        Example:
            jobs.schedules.pause(session, "weekly", tenant_id=tenant)
        """
        return self._change("pause", args, tenant_id)

    @overload
    def resume(
        self, transaction: Asynchronous, name: str, /, *, tenant_id: Tenant = None
    ) -> Coroutine[Any, Any, bool]: ...
    @overload
    def resume(self, transaction: object, name: str, /, *, tenant_id: Tenant = None) -> bool: ...
    @overload
    def resume(self, name: str, /, *, tenant_id: Tenant = None) -> bool: ...
    def resume(self, *args: Any, tenant_id: UUID | str | None = None) -> Any:
        """Resume a schedule at its next run time, without catching up. Return False if there is no such schedule.

        Example:
            jobs.schedules.resume(session, "weekly", tenant_id=tenant)
        """
        return self._change("resume", args, tenant_id)

    @overload
    def drop(
        self, transaction: Asynchronous, name: str, /, *, tenant_id: Tenant = None
    ) -> Coroutine[Any, Any, bool]: ...
    @overload
    def drop(self, transaction: object, name: str, /, *, tenant_id: Tenant = None) -> bool: ...
    @overload
    def drop(self, name: str, /, *, tenant_id: Tenant = None) -> bool: ...
    def drop(self, *args: Any, tenant_id: UUID | str | None = None) -> Any:
        """Delete a schedule. Existing jobs still run. Return False if there is no such schedule.

        Example:
            jobs.schedules.drop(session, "weekly", tenant_id=tenant)
        """
        return self._change("drop", args, tenant_id)

    @overload
    def preview(
        self, transaction: Asynchronous, cron: When, /, **options: Unpack[_PreviewOptions]
    ) -> Coroutine[Any, Any, builtins.list[datetime]]: ...
    @overload
    def preview(
        self, transaction: object, cron: When, /, **options: Unpack[_PreviewOptions]
    ) -> builtins.list[datetime]: ...
    @overload
    def preview(self, cron: When, /, **options: Unpack[_PreviewOptions]) -> builtins.list[datetime]: ...
    def preview(
        self,
        *args: Any,
        timezone: str = "UTC",
        min_interval: float | str | timedelta = "1m",
        strict: bool = True,
        count: int = 5,
    ) -> Any:
        """Check an expression as `set` does, and return its next run times. Nothing is stored.

        Args:
            *args: The connection or session, and then the expression.
            timezone: The time zone of the cron expression.
            min_interval: As for `set`.
            strict: As for `set`.
            count: How many times to return, up to 100.

        Raises:
            ScheduleError: The expression or zone cannot be used. The transaction is still usable.
            ValueError: Another argument is invalid.

        Example:
            times = jobs.schedules.preview(session, "0 9 * * mon", timezone="Europe/Berlin")
        """
        transaction, (cron,) = self._split(args, 'preview(session, "0 9 * * mon")', 1)
        if type(count) is not int or not 1 <= count <= MAX_PREVIEW:
            raise ValueError(f"count must be a whole number from 1 to {MAX_PREVIEW}, got {count!r}")
        arguments = dump(_timing(cron, timezone, min_interval, strict=bool(strict), count=count))
        return query_granted(transaction, PREVIEW_SCHEDULE, arguments, _read_times)

    def _change(self, action: str, args: tuple[Any, ...], tenant_id: Tenant) -> Any:
        transaction, (name,) = self._split(args, f'{action}(session, "weekly")', 1)
        arguments = dump({"action": action, **_key(name, tenant_id)})
        return query_granted(transaction, CHANGE_SCHEDULE, arguments, itemgetter(0), writes="change made")

    def _split(self, args: tuple[Any, ...], example: str, count: int) -> tuple[Any, tuple[Any, ...]]:
        transaction, args = self._connection.split(args)
        if len(args) != count:
            raise TypeError(f"wrong number of arguments: write jobs.schedules.{example}")
        return transaction, args


def _checked_job(job: object) -> dict[str, Any]:
    if not isinstance(job, Mapping) or "job_kind" not in job:
        raise TypeError("expected a job created with `new`: report.options(tenant_id=tenant).new(account_id=7)")
    if isinstance(job, BatchCallback):
        raise TypeError(f"{job['job_kind']}: batch is missing: pass it")
    given = {key: value for key, value in job.items() if value is not None}
    if unfit := given.keys() - JOB_KEYS:
        option = next((name for name, column in COLUMNS.items() if column == min(unfit)), min(unfit))
        raise TypeError(f"a schedule cannot use {option}: use tenant_id, lock_key, priority, max_attempts or context")
    checked_tenant_id(given.get("tenant_id"))
    # `new` has added the trace of this request, to which the later runs do not belong.
    if "context" in given and (of_trace := trace_keys()):
        given["context"] = {key: value for key, value in given["context"].items() if key not in of_trace} or None
    return given


def _timing(cron: When, timezone: str, min_interval: When, **options: object) -> dict[str, Any]:
    return {
        "cron": _checked_text("cron", _expression(cron), UNFIT_IN_TIMING),
        "options": {
            "timezone": _checked_text("timezone", timezone, UNFIT_IN_TIMING).strip(),
            "min_interval": interval_text("min_interval", min_interval or 0),
            **options,
        },
    }


def _expression(cron: When) -> str:
    if isinstance(cron, bool) or not isinstance(cron, When):
        raise TypeError(f"the schedule must be a cron expression or an interval, got {cron!r}")
    try:
        return " ".join(expression_of(cron).split())  # pasted text may have other kinds of spaces
    except ValueError:
        raise ScheduleError(f"An interval cannot have {cron} seconds.", "cron") from None


def _checked_text(field: Literal["name", "cron", "timezone"], text: object, unfit: re.Pattern[str]) -> str:
    if not isinstance(text, str):
        raise TypeError(f"{field} must be a str, got {text!r}")
    if found := unfit.search(text):
        what = {"cron": "expression", "timezone": "time zone"}.get(field, field)
        raise ScheduleError(f"The {what} cannot contain the character {found[0]!r}.", field)
    return text


def _key(name: object, tenant_id: Tenant) -> dict[str, Any]:
    """Identify a schedule. A name that cannot be stored becomes the empty one, which no schedule has either."""
    if not isinstance(name, str):
        raise TypeError(f"name must be a str, got {name!r}")
    return {"name": "" if UNFIT_IN_NAME.search(name) else name, "tenant_id": checked_tenant_id(tenant_id)}


def _answer(rows: list[str]) -> Any:
    answer = json.loads(rows[0])
    if "problem" in answer:
        raise ScheduleError(**answer["problem"])
    return answer


def _read_schedule(rows: list[str]) -> Any:
    answer = _answer(rows)
    for warning in answer.get("warnings", ()):
        # Plain text, because the application's log handlers would not show the fields of an event.
        logging.getLogger("jobrunner").warning("schedule %r: %s", answer["schedule"]["name"], warning)
    return load(ScheduleStatus, answer["schedule"])


def _read_list(rows: list[str]) -> list[ScheduleStatus]:
    return [load(ScheduleStatus, json.loads(row)) for row in rows]


def _read_times(rows: list[str]) -> list[datetime]:
    return [datetime.fromisoformat(each) for each in _answer(rows)["times"]]
