"""Kind settings, job options and schedules, converted from Python to the form that the database takes."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Final, Literal, TypedDict
from uuid import UUID

from jobrunner.util.call_site import call_site
from jobrunner.util.durations import parse_duration, parse_time

MAX_CONCURRENCY: Final = 10_000  # of a runner
COLUMNS: Final = frozendict(
    key="idempotency_key",
    at="available_at",
    expires="expires_after",
    timeout="handler_timeout",
)
DURATIONS: Final = frozenset(
    (
        "base_delay",
        "max_delay",
        "timeout",
        "stale_ttl",
        "retention_done",
        "retention_dlq",
        "retention_failed",
        "warn_after",
        "expires_after",
        "expires",
        "max_wait",
    )
)
POSITIVE_DURATIONS: Final = ("expires", "expires_after", "max_wait")
MAX_POSITIVE_SECONDS: Final = 876_000 * 3600
MAX_SECONDS: Final = 10**9  # about 32 years; a larger number is probably a Unix time
UUID_TEXT: Final = r"(\{)?[0-9a-fA-F]{4}(-?[0-9a-fA-F]{4}){7}(?(1)\})"  # the forms that PostgreSQL reads
MAX_RUNNING_PER_LOCK_KEY: Final = 1000
RETRY_SETTINGS: Final = ("retry_on", "base_delay", "jitter", "idempotent")
RATE_OF_BURST: Final = frozendict(
    burst="max_rate",
    burst_per_tenant="max_rate_per_tenant",
    burst_per_lock_key="max_rate_per_lock_key",
)


class LimitSettings(TypedDict, total=False):
    """The settings of a shared limit. Each is as in `Settings`, but counts the jobs of all the limit's kinds together.

    They are `max_running`, `max_running_per_tenant`, `max_rate`, `max_rate_per_tenant`, `max_rate_per_lock_key`,
    `burst`, `burst_per_tenant` and `burst_per_lock_key`.

    Example:
        shopify = jobs.limit("shopify", max_rate_per_tenant="2/s", burst_per_tenant=40)
    """

    max_running: int | None
    max_rate: str | None
    burst: int | None
    max_running_per_tenant: int | None
    max_rate_per_tenant: str | None
    burst_per_tenant: int | None
    max_rate_per_lock_key: str | None
    burst_per_lock_key: int | None


@dataclass(frozen=True, slots=True)
class SharedLimit:
    """A limit that several kinds share, as `Jobs.limit` returns it. Handlers of any `Jobs` can join it.

    Attributes:
        name: The name under which operators see it.
        settings: The declared `LimitSettings`.

    Example:
        @jobs.handler(shared_limit=shopify)
        def sync_product(product_id: int): ...
    """

    name: str
    settings: Mapping[str, Any]


class Settings(TypedDict, total=False):
    """The settings of a job kind. A duration is a number of seconds, a timedelta or text such as "1h30m".

    Attributes:
        description: What the kind does, for operators.
        max_attempts: Attempts before a job is dead-lettered, including the first. Default: 10.
        base_delay: Delay before the first retry; it doubles with each attempt. Default: 30 seconds.
        max_delay: Longest delay between attempts, before jitter. Default: 24 hours.
        jitter: Largest random addition to a delay, as a fraction from 0 to 1. Default: 0.1.
        priority: Lower runs first, across all kinds of a runner. Default: 100.
        timeout: Time limit for one attempt. Default: none.
        stale_ttl: Time without a heartbeat before a job is recovered, at least 15 seconds. Default: 15 minutes.
            The jobs of a runner that is gone may return sooner, unless this is longer than the default.
        idempotent: Whether a second run of a job is harmless, even while the first is still going on. The jobs of a
            runner that is gone then return within minutes, whatever their `stale_ttl`, lock key or limit. It does not
            apply to a last attempt. Default: False.
        retention_done: How long done jobs are kept; None is forever. Default: 7 days.
        retention_dlq: How long dead jobs are kept. Default: forever.
        retention_failed: How long cancelled jobs are kept. Default: forever.
        audit_level: "exceptions" omits the audit rows for enqueue and success. Default: "full".
        tenant_required: Whether every job needs a tenant. Default: False.
        redact: Keys of the payload, context and result to hide from operators and logs, at any depth. Default: none.
        fair: Whether jobs of equal priority are scheduled round-robin across tenants, and across all fair kinds.
            Default: False.
        max_running: Concurrency limit across all runners. Default: none.
        max_running_per_tenant: Concurrency limit for each tenant. Default: none.
        max_rate: Rate limit across all runners, such as "14/s", "100/m" or "0.5/h". Default: none.
        max_rate_per_tenant: Rate limit for each tenant. Default: none.
        burst: How many jobs may start together under `max_rate`. Default: one second's worth, and at least one.
        burst_per_tenant: Like `burst`, for `max_rate_per_tenant`.
        shared_limit: A limit from `Jobs.limit`, or its name. It applies as well as the kind's own. Default: none.
        strict_order: Whether a job keeps the later jobs of its lock key waiting until it is done, cancelled or
            discarded. Default: False.
        warn_after: How long a due job may wait before there is a warning; None is never. Default: 15 minutes.
        expires_after: A job that has not started this long after its due time is cancelled. Default: never.
        on_death: The kind of the job to enqueue when a job dies or expires. `Kind.on_death` sets it. Default: none.
        react_to_cancel: Whether `on_death` also runs when an unfinished job is cancelled or discarded. Default: False.
        max_running_per_lock_key: How many jobs may run at once with the same lock key, up to 1,000. If kinds share a
            key, a job starts only within its own limit and that of each running job. Default: 1.
        max_rate_per_lock_key: Rate limit for each of a tenant's lock keys. It does not apply to jobs without one.
            Raise `max_running_per_lock_key` too, unless a key's jobs must run one at a time. Default: none.
        burst_per_lock_key: Like `burst`, for `max_rate_per_lock_key`.

    Example:
        @jobs.handler(max_attempts=5, base_delay="10s", timeout="5m")
        def ship_order(order_id: int): ...
    """

    description: str
    max_attempts: int
    base_delay: float | str | timedelta
    max_delay: float | str | timedelta
    jitter: float
    priority: int
    timeout: float | str | timedelta | None  # handler_timeout
    stale_ttl: float | str | timedelta
    idempotent: bool
    retention_done: float | str | timedelta | None
    retention_dlq: float | str | timedelta | None
    retention_failed: float | str | timedelta | None
    audit_level: Literal["full", "exceptions"]
    tenant_required: bool
    redact: Sequence[str]
    fair: bool
    max_running: int | None
    max_running_per_tenant: int | None
    max_rate: str | None
    max_rate_per_tenant: str | None
    strict_order: bool
    warn_after: float | str | timedelta | None
    expires_after: float | str | timedelta | None
    on_death: str | None
    react_to_cancel: bool
    burst: int | None
    burst_per_tenant: int | None
    shared_limit: SharedLimit | str | None
    max_running_per_lock_key: int
    max_rate_per_lock_key: str | None
    burst_per_lock_key: int | None


class Options(TypedDict, total=False):
    """The options of one job.

    Attributes:
        key: Idempotency key of up to 255 bytes, unique per tenant and kind until the job is deleted.
        lock_key: A tenant's jobs with the same lock key run one at a time across all kinds, or up to their
            `max_running_per_lock_key`. None keeps a successor from inheriting one.
        on_conflict: What happens if `key` exists. "ignore" (default) returns that job, unless it was cancelled before
            it ever ran and has other arguments or another start. "ignore_while_unfinished" returns it until it or its
            workflow has ended, and then enqueues a new one. "update" changes it while it is pending, and otherwise
            enqueues a new one.
        at: Earliest start: a datetime with a time zone, a timedelta, seconds, or text such as "in 2h". Default: now.
        max_wait: With `on_conflict="update"`, `at` moves the start no further than this after the job's first enqueue.
        expires: Cancel the job if it has not started this long after its due time. Default: the kind's `expires_after`.
        priority: Lower runs first. Default: the kind's.
        max_attempts: Attempts before the job is dead-lettered. Default: the kind's.
        tenant_id: The job's tenant, a UUID from `Jobs.create_tenant`. Default: none.
        context: Metadata of up to 64 KiB, which the handler gets as `job.context`.

    Example:
        ship_order.options(key="order-7", at="5m").enqueue(session, order_id=7)
    """

    key: str  # idempotency_key
    lock_key: str | None
    on_conflict: Literal["ignore", "ignore_while_unfinished", "update"]
    at: datetime | timedelta | float | str  # available_at
    max_wait: float | str | timedelta | None
    expires: float | str | timedelta | None  # expires_after
    priority: int
    max_attempts: int
    tenant_id: UUID | str
    context: Mapping[str, Any]


def columns(given: Mapping[str, Any], known: type[Settings | Options | LimitSettings]) -> dict[str, Any]:
    """Convert settings or options to the database's names and values. Raises TypeError or ValueError."""
    if unknown := given.keys() - known.__annotations__.keys():
        raise TypeError(f"{min(unknown)} is unknown: use {', '.join(known.__annotations__)}")
    return {COLUMNS.get(name, name): _convert(name, value) for name, value in given.items()}


def schedule(
    when: float | str | timedelta, timezone: str = "UTC", missed: str = "once", overlap: bool = True
) -> dict[str, Any]:
    """Return a schedule's declaration. `when` is a cron expression or an interval; the database validates it."""
    return {"cron": expression_of(when), "timezone": timezone, "missed": missed, "overlap": overlap}


def expression_of(when: float | str | timedelta) -> str:
    """Write a schedule's cron expression or interval as text."""
    if isinstance(when, str):
        return when
    return f"{_from_seconds(when).total_seconds():f}".rstrip("0").rstrip(".") + "s"


def checked_job_id(job_id: object, name: str = "job_id") -> str:
    """Return a job ID as text. Raises ValueError for one that would abort the caller's transaction."""
    text = str(job_id)
    if not re.fullmatch(r"-?[0-9]{1,19}", text) or abs(int(text)) >= 2**63:
        raise ValueError(f"{name} must be the integer that enqueue returned, got {job_id!r}")
    return text


def checked_tenant_id(tenant_id: object) -> str | None:
    """Return a tenant's ID as text. Raises ValueError for one that would abort the caller's transaction."""
    if tenant_id is None:
        return None
    text = str(tenant_id.value if isinstance(tenant_id, Enum) else tenant_id)
    if not re.fullmatch(UUID_TEXT, text):
        raise ValueError(
            f"tenant_id must be a UUID, got {tenant_id!r}: derive one with uuid.UUID(int=pk) from an integer, "
            "or with uuid.uuid5(NAMESPACE, text)"
        )
    return text


def warn_of_idle_settings(kind: str, defaults: Mapping[str, Any], own: Mapping[str, Any]) -> None:
    """Warn of retry settings on a kind with one attempt. A handler may still opt out of its defaults' retries."""
    merged = {**defaults, **own}
    intended = own if "max_attempts" in own else merged
    idle = [name for name in RETRY_SETTINGS if intended.get(name)]
    if idle and merged.get("max_attempts") == 1:
        message = f"{kind}: {idle[0]} has no effect with max_attempts=1, which counts the first attempt: raise it"
        call_site().warn(message, UserWarning)


def check_bursts(name: str, defaults: Mapping[str, Any], own: Mapping[str, Any]) -> None:
    """Raise ValueError for a burst without its rate. A default burst is for those handlers that have a rate."""
    for burst, rate in RATE_OF_BURST.items():
        if own.get(burst) is not None and {**defaults, **own}.get(rate) is None:
            raise ValueError(f"{name}: {burst} has no effect without {rate}: set both in the same place")


def check_lock_key_limit(kind: str, settings: Mapping[str, Any]) -> None:
    """Raise ValueError for a `max_running_per_lock_key` that the database would refuse."""
    most = settings.get("max_running_per_lock_key", 1)
    if isinstance(most, bool) or not isinstance(most, int) or not 1 <= most <= MAX_RUNNING_PER_LOCK_KEY:
        raise ValueError(
            f"{kind}: max_running_per_lock_key must be a whole number from 1 to {MAX_RUNNING_PER_LOCK_KEY}, "
            f"got {most!r}"
        )
    if most > 1 and settings.get("strict_order"):
        raise ValueError(
            f"{kind}: strict_order runs one job of a lock key at a time: remove it, or set max_running_per_lock_key=1"
        )


def interval_text(name: str, value: Any) -> str | None:
    """Write seconds or a duration for the database. A time that has already passed counts as 0."""
    seconds = seconds_of(name, value)
    return None if seconds is None else _interval(seconds)


def seconds_of(name: str, value: Any) -> float | None:
    """Read seconds or a duration. A time that has already passed counts as 0. Raises ValueError."""
    if value is None:
        return None
    try:
        return max(0.0, parse_duration(_from_seconds(value)).total_seconds())
    except ValueError as error:
        raise ValueError(f"{name}={error}") from None


def _interval(seconds: float) -> str:
    return f"{Decimal(str(seconds)):f} seconds"  # never with an exponent


def _from_seconds(value: Any) -> Any:
    """Turn a number into a timedelta, and leave anything else to the parsers."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        return value
    if not abs(value) < MAX_SECONDS:
        raise ValueError(f"{value} is not a plausible number of seconds: for a point in time, pass a datetime")
    return timedelta(seconds=value)


def _convert(name: str, value: Any) -> Any:
    if value is None:
        return None
    if name == "on_death" and not isinstance(value, str):
        raise TypeError("on_death must be the name of a kind: for a function, use the decorator @your_kind.on_death")
    if name == "shared_limit":
        if not isinstance(value, SharedLimit | str):
            raise TypeError(f"shared_limit must be one limit from jobs.limit(), or its name, got {value!r}")
        return value if isinstance(value, str) else value.name
    try:
        if name in DURATIONS:
            seconds = parse_duration(_from_seconds(value)).total_seconds()
            if name in POSITIVE_DURATIONS and not 0 < seconds <= MAX_POSITIVE_SECONDS:
                raise ValueError(f"{value!r} is out of range: use a positive duration of up to 100 years, or None")
            return _interval(seconds)
        return parse_time(_from_seconds(value)) if name == "at" else value
    except ValueError as error:
        raise ValueError(f"{name}={error}") from None
